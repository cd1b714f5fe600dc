/**
 * The steps that all declared objects share: a change, a list, a drop and the wait for a build.
 *
 * Every change is idempotent, so it is repeated after any transient failure, and a backend can make it at every start.
 */
import { type ApiRequest, type CallOptions, type Transport } from "./transport.js";
/** Options of a declaration that starts a build. `deadlineMs` also limits the wait, after which the build continues. */
export interface DeclareOptions extends CallOptions {
    /** Waits until the object is ready. Default: true. */
    readonly wait?: boolean | undefined;
}
/** The declaration of an object that is built in the background. */
export interface Declaration<Status> {
    readonly name: string;
    readonly request: Pick<ApiRequest, "path" | "body">;
    readonly decode: (wire: never) => Status;
    /** Reads the object's status from the list. Returns undefined if it is not listed. */
    readonly poll: (limits: CallOptions) => Promise<Status | undefined>;
    /** Throws if waiting for an object that is not ready cannot succeed. */
    readonly checkProgress?: (status: Status) => void;
}
/** Declares an object, and by default waits until it is ready. */
export declare function declare<Status extends {
    readonly ready: boolean;
}>(transport: Transport, { name, request, decode, poll, checkProgress }: Declaration<Status>, options: DeclareOptions): Promise<Status>;
/** Reads the list at `path`, whose response has the items in `member`. */
export declare function list<Item>(transport: Transport, path: string, member: string, decode: (wire: never) => Item, options: CallOptions): Promise<Item[]>;
/** Sends the `DELETE` of `path`, and converts its response. */
export declare function drop<T>(transport: Transport, path: string, decode: (wire: never) => T, options: CallOptions): Promise<T>;
/** Drops an item of the list at `listPath`, whose route reports a missing one as an error. Returns if it existed. */
export declare function dropListed(transport: Transport, listPath: string, segment: string, options: CallOptions): Promise<boolean>;
