/** Run-time checks of field names. Plain JavaScript has no others, and ignoring a misspelled one changes a result. */
import { invalid } from "./errors.js";
const CALL_OPTIONS = ["deadlineMs", "attemptTimeoutMs", "signal"];
/** Throws `invalid_argument` unless `given` is an object whose defined fields are all in `known`. */
export function checkFields(name, given, known) {
    if (typeof given !== "object" || given === null)
        throw invalid(`${name} must be an object`);
    for (const field of Object.keys(given)) {
        if (!known.includes(field) && given[field] !== undefined) {
            throw invalid(`unknown field ${field} in ${name}; expected ${known.join(", ")}`);
        }
    }
}
/** Throws `invalid_argument` unless `given` is an array. A string would otherwise pass for a list of characters. */
export function checkList(name, given) {
    if (!Array.isArray(given))
        throw invalid(`${name} must be an array`);
}
/** Returns undefined for false. An older server refuses a field that it does not know, even if it is false. */
export function unlessFalse(flag) {
    return flag === false ? undefined : flag;
}
/** Checks the options of a call, which may have `known` besides those of every call. */
export function checkOptions(given, ...known) {
    checkFields("the options", given, [...known, ...CALL_OPTIONS]);
}
