/** The TypeScript SDK for Galoo. Start with {@link connect}. */
export { AppendFailed, FlushFailed, GalooError, OutcomeUnknown, Rejected } from "./errors.js";
export { PermissionDenied, Unauthenticated, UniqueViolation } from "./errors.js";
export { connect } from "./game.js";
export { JobFailed } from "./jobs.js";
export { Float, float, parseJson, stringifyJson } from "./json.js";
export { LEADERBOARD_PERIOD_ENDED } from "./leaderboard.js";
export { Json } from "./values.js";
