/** Run-time checks of field names. Plain JavaScript has no others, and ignoring a misspelled one changes a result. */
/** Throws `invalid_argument` unless `given` is an object whose defined fields are all in `known`. */
export declare function checkFields(name: string, given: unknown, known: readonly string[]): void;
/** Throws `invalid_argument` unless `given` is an array. A string would otherwise pass for a list of characters. */
export declare function checkList(name: string, given: unknown): void;
/** Returns undefined for false. An older server refuses a field that it does not know, even if it is false. */
export declare function unlessFalse(flag: boolean | undefined): true | undefined;
/** Checks the options of a call, which may have `known` besides those of every call. */
export declare function checkOptions(given: unknown, ...known: string[]): void;
