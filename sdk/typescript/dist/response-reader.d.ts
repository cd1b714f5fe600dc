/**
 * The parser of one HTTP/1.1 response, without I/O. It runs only in Node.js.
 *
 * It rejects any response whose end is ambiguous, because the remainder could pass for the next response.
 */
/** The limit for a body before and after decompression. It is about the length of V8's longest string. */
export declare const BODY_BYTES_MAX: number;
/** Collects the status, headers and body of a response. It skips interim responses, such as 103. */
export declare class ResponseReader {
    #private;
    status: number;
    /** By lower-case name. The values of a repeated header are joined with commas. */
    readonly headers: Map<string, string>;
    /** The server accepts another request, and has sent nothing after the response. */
    keepsAlive: boolean;
    /** Parses received bytes, which it copies, and returns whether the response is complete. Throws if it is invalid. */
    feed(data: Buffer): boolean;
    /** Whether the end of the connection completes the response, which has neither a length nor chunks. */
    get endsAtClose(): boolean;
    /** Returns the body, which may be compressed. */
    body(): Buffer;
}
/** Not the code `too_large`, which would promise that a write was not applied. */
export declare function tooLarge(): Error;
