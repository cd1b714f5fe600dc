/** Run-time checks of field names. Plain JavaScript has no others, and ignoring a misspelled one changes a result. */

import { invalid } from "./errors.js";

const CALL_OPTIONS = ["deadlineMs", "attemptTimeoutMs", "signal"];

/** Throws `invalid_argument` unless `given` is an object whose defined fields are all in `known`. */
export function checkFields(name: string, given: unknown, known: readonly string[]): void {
  if (typeof given !== "object" || given === null) throw invalid(`${name} must be an object`);
  for (const [field, value] of Object.entries(given)) {
    if (value !== undefined && !known.includes(field)) {
      throw invalid(`unknown field ${field} in ${name}; expected ${known.join(", ")}`);
    }
  }
}

/** Checks the options of a call, which may have `known` besides those of every call. */
export function checkOptions(given: unknown, ...known: string[]): void {
  checkFields("the options", given, [...known, ...CALL_OPTIONS]);
}
