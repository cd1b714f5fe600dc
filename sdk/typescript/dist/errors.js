/** The errors of the SDK, organised by what the caller does next. */
/** The base class of all errors of the SDK. Unless a subclass says otherwise, the failed call wrote nothing. */
export class GalooError extends Error {
    name = "GalooError";
    code;
    /** The failure is transient, so the same call may succeed later. */
    retryable;
    /** The delay that the server requested before a retry. */
    retryAfterMs;
    /** PostgreSQL's error code, for `sql_error`. */
    sqlstate;
    constructor(code, message, details = {}) {
        super(message, details.cause === undefined ? undefined : { cause: details.cause });
        this.code = code;
        this.retryable = details.retryable ?? false;
        this.retryAfterMs = details.retryAfterMs;
        this.sqlstate = details.sqlstate;
    }
}
/** The credentials are missing, wrong, expired or revoked. The call was not retried. */
export class Unauthenticated extends GalooError {
    name = "Unauthenticated";
}
/** The credentials lack the role that the message names. The call was not retried. */
export class PermissionDenied extends GalooError {
    name = "PermissionDenied";
}
/** Returns an error of the class that belongs to its code. */
export function errorOf(code, message, details = {}) {
    if (code === "unauthenticated")
        return new Unauthenticated(code, message, details);
    if (code === "permission_denied")
        return new PermissionDenied(code, message, details);
    return new GalooError(code, message, details);
}
/** The players' state does not allow the write, and nothing changed. A new transaction needs a new key. */
export class Rejected extends GalooError {
    name = "Rejected";
    write;
    index;
    found;
    foundVersion;
    invariant;
    duplicate;
    constructor(code, message, details) {
        super(code, message);
        this.write = details.write;
        this.index = details.index;
        this.found = details.found;
        this.foundVersion = details.foundVersion;
        this.invariant = details.invariant;
        this.duplicate = details.duplicate;
    }
}
/** Another row or cell holds a value of a unique index that the write needs. The code is `unique_violated`. */
export class UniqueViolation extends Rejected {
    name = "UniqueViolation";
    /** The name of the index. */
    uniqueIndex;
    constructor(message, uniqueIndex, details) {
        super("unique_violated", message, details);
        this.uniqueIndex = uniqueIndex;
    }
}
/** The write may or may not have been applied. Repeat it with {@link key} to learn the result. */
export class OutcomeUnknown extends GalooError {
    name = "OutcomeUnknown";
    /** The write's idempotency key. Only appends and commits have one, and only `sql` is unsafe to repeat. */
    key;
    constructor(key, cause) {
        const keyless = "repeat the call, but for sql check its effect first";
        const fix = key === undefined ? keyless : `repeat it with the key "${key}"`;
        super("outcome_unknown", `the write may have been applied; ${fix} (last error: ${cause.message})`, { cause });
        this.key = key;
    }
}
/** The server refused some events of a batch and stored the others. `code` is that of the first failure. */
export class AppendFailed extends GalooError {
    name = "AppendFailed";
    stored;
    failures;
    constructor(stored, failures) {
        const [{ index, error }] = failures;
        const message = `${failures.length} of ${stored + failures.length} events failed; event ${index}: ${error.message}`;
        super(error.code, message, { cause: error });
        this.stored = stored;
        this.failures = failures;
    }
}
/** Buffered events failed since the last flush. `code` and `cause` describe the first failure. */
export class FlushFailed extends GalooError {
    name = "FlushFailed";
    /** The number of events that failed or whose outcome is unknown. */
    failed;
    constructor(failed, first) {
        super(first.code, `${failed} buffered events failed; the first error: ${first.message}`, { cause: first });
        this.failed = failed;
    }
}
/** Returns the error for an argument that the SDK refuses without sending a request. */
export function invalid(message) {
    return new GalooError("invalid_argument", message);
}
/** Returns a numeric option after checking that it is an integer from 1 to `max`, by default the longest timer. */
export function positive(name, value, max = 2 ** 31 - 1) {
    if (!Number.isInteger(value) || value < 1 || value > max) {
        throw invalid(`${name} is ${value}; it must be an integer from 1 to ${max}`);
    }
    return value;
}
