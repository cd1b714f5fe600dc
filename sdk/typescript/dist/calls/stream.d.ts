/**
 * One open call stream, which matches replies to calls by their ids. It never repeats a call.
 *
 * A call is queued or written. Only a written call may have been applied, so a queued one fails with `NotSent`. The
 * socket never keeps the process alive. The timer of each attempt does that while a caller waits.
 */
import type WebSocket from "ws";
import { type Connection, type HttpResponse } from "../http.js";
import { CallFrame } from "./frames.js";
/** The node reads no further message at this number of unanswered calls, so further ones stay in the queue. */
export declare const WRITTEN_CALLS_MAX = 256;
/** Further calls use plain HTTP. */
export declare const QUEUED_CALLS_MAX = 16384;
/** A stream on which no call has started or ended for this time is closed. */
export declare const IDLE_MS_MAX = 30000;
/** A cancellation counts like a timeout once a written call has waited this long without any reply on the stream. */
export declare const SILENCE_MS_MAX = 5000;
/** One attempt of a request. */
declare class Call implements Connection {
    #private;
    readonly frame: CallFrame;
    readonly response: Promise<HttpResponse>;
    /** The number of messages that the stream had received when the call started. */
    readonly messagesBefore: number;
    writtenAtMs: number;
    /** False once the call has a reply, has failed or was aborted. */
    isAwaited: boolean;
    resolve: (response: HttpResponse) => void;
    reject: (error: Error) => void;
    constructor(stream: CallStream, frame: CallFrame, messagesBefore: number);
    abort(hasTimedOut?: boolean): void;
}
/** The calls on one WebSocket. */
export declare class CallStream {
    #private;
    /** Calls `onRetired` once, when the stream stops taking calls. `hasWorked` means that it has replied or was idle. */
    constructor(socket: WebSocket, onRetired: (hasWorked: boolean) => void);
    /** Queues a call. Returns undefined if the stream cannot take it. */
    start(head: string, body: string): Connection | undefined;
    /** Ends a call whose caller no longer waits. */
    abandon(call: Call, hasTimedOut: boolean): void;
}
export {};
