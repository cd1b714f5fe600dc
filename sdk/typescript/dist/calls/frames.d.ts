/**
 * The frames of the subprotocol `galoo.calls.1`. A message has one or more of them. Integers are big-endian.
 *
 * - Call: `u32` id, `u16` head length, `u32` body length, head, body.
 * - Reply: `u32` id, `u16` status, `u16` head length, `u32` body length, head, body.
 */
import type { HttpResponse } from "../http.js";
export declare const SUBPROTOCOL = "galoo.calls.1";
/** The node closes the stream after a larger message. */
export declare const MESSAGE_BYTES_MAX: number;
/** The limit of the head's length field. */
export declare const HEAD_BYTES_MAX = 65535;
/** A call, as it is sent. */
export declare class CallFrame {
    #private;
    readonly id: number;
    /** The size of the whole frame. */
    readonly bytes: number;
    /** `head` must be ASCII. */
    constructor(id: number, head: string, body: string);
    /** Writes the frame at `offset`, and returns its end. */
    write(message: Buffer, offset: number): number;
}
/** A reply, which the transport reads like an HTTP response. */
export declare class ReplyFrame implements HttpResponse {
    #private;
    readonly id: number;
    readonly status: number;
    /** The offset of the next frame in the message. */
    readonly end: number;
    /** Decodes the frame at `offset`. Throws a `RangeError` if it is truncated. */
    constructor(message: Buffer, offset: number);
    get ok(): boolean;
    get headers(): this;
    /** Returns the value of a header. */
    get(name: string): string | null;
    text(): Promise<string>;
}
