/** Compression of request bodies. `fetch` decompresses responses. */
/** Returns the bytes of a body if it is large enough to compress. */
export declare function compressible(body: string | undefined): Uint8Array<ArrayBuffer> | undefined;
/** Returns the gzip form of a body, or undefined if that is not smaller or the runtime cannot compress. */
export declare function gzip(plain: Uint8Array<ArrayBuffer>): Promise<Uint8Array<ArrayBuffer> | undefined>;
