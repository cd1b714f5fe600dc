/** The errors of the SDK, organised by what the caller does next. */
import type { Value } from "./values.js";
/** The server's error codes, and `cancelled` for an aborted call. A newer server may add codes. */
export type ErrorCode = "invalid_argument" | "out_of_range" | "failed_precondition" | "sql_error" | "unauthenticated" | "permission_denied" | "not_found" | "method_not_allowed" | "too_large" | "unsupported_media_type" | "precondition_failed" | "cell_conflict" | "row_too_large" | "invariant_violated" | "unique_violated" | "already_exists" | "alias_refused" | "idempotency_key_conflict" | "resource_exhausted" | "unavailable" | "aborted" | "outcome_unknown" | "data_loss" | "internal" | "cancelled" | (string & Record<never, never>);
/** The optional fields of a {@link GalooError}. */
export interface ErrorDetails {
    retryable?: boolean | undefined;
    retryAfterMs?: number | undefined;
    sqlstate?: string | undefined;
    cause?: unknown;
}
/** The base class of all errors of the SDK. Unless a subclass says otherwise, the failed call wrote nothing. */
export declare class GalooError extends Error {
    name: string;
    readonly code: ErrorCode;
    /** The failure is transient, so the same call may succeed later. */
    readonly retryable: boolean;
    /** The delay that the server requested before a retry. */
    readonly retryAfterMs: number | undefined;
    /** PostgreSQL's error code, for `sql_error`. */
    readonly sqlstate: string | undefined;
    constructor(code: ErrorCode, message: string, details?: ErrorDetails);
}
/** The credentials are missing, wrong, expired or revoked. The call was not retried. */
export declare class Unauthenticated extends GalooError {
    name: string;
}
/** The credentials lack the role that the message names. The call was not retried. */
export declare class PermissionDenied extends GalooError {
    name: string;
}
/** Returns an error of the class that belongs to its code. */
export declare function errorOf(code: ErrorCode, message: string, details?: ErrorDetails): GalooError;
/** The location and the values of a rejection. Each field is undefined if it does not apply. */
export interface RejectionDetails {
    /** The index of the rejected write in the transaction. */
    readonly write: number | undefined;
    /** The index of the precondition or mutation in that write. */
    readonly index: number | undefined;
    /** The value that the server found. */
    readonly found: Value | undefined;
    /** The version that the server found. */
    readonly foundVersion: string | undefined;
    /** The name of the violated invariant. */
    readonly invariant: string | undefined;
    /** The idempotency key was used before, and this is its first result. */
    readonly duplicate: boolean;
}
/** The players' state does not allow the write, and nothing changed. A new transaction needs a new key. */
export declare class Rejected extends GalooError implements RejectionDetails {
    name: string;
    readonly write: number | undefined;
    readonly index: number | undefined;
    readonly found: Value | undefined;
    readonly foundVersion: string | undefined;
    readonly invariant: string | undefined;
    readonly duplicate: boolean;
    constructor(code: ErrorCode, message: string, details: RejectionDetails);
}
/** Another row or cell holds a value of a unique index that the write needs. The code is `unique_violated`. */
export declare class UniqueViolation extends Rejected {
    name: string;
    /** The name of the index. */
    readonly uniqueIndex: string;
    constructor(message: string, uniqueIndex: string, details: RejectionDetails);
}
/** The write may or may not have been applied. Repeat it with {@link key} to learn the result. */
export declare class OutcomeUnknown extends GalooError {
    name: string;
    /** The write's idempotency key. Only appends and commits have one, and only `sql` is unsafe to repeat. */
    readonly key: string | undefined;
    constructor(key: string | undefined, cause: GalooError);
}
/** The failure of one event of a batch. */
export interface EventFailure {
    /** The event's index in the batch. */
    readonly index: number;
    readonly error: GalooError;
}
/** The server refused some events of a batch and stored the others. `code` is that of the first failure. */
export declare class AppendFailed extends GalooError {
    name: string;
    readonly stored: number;
    readonly failures: readonly EventFailure[];
    constructor(stored: number, failures: readonly [EventFailure, ...EventFailure[]]);
}
/** Buffered events failed since the last flush. `code` and `cause` describe the first failure. */
export declare class FlushFailed extends GalooError {
    name: string;
    /** The number of events that failed or whose outcome is unknown. */
    readonly failed: number;
    constructor(failed: number, first: GalooError);
}
/** Returns the error for an argument that the SDK refuses without sending a request. */
export declare function invalid(message: string): GalooError;
/** Returns a numeric option after checking that it is an integer from 1 to `max`, by default the longest timer. */
export declare function positive(name: string, value: number, max?: number): number;
