/** Compression of request bodies. `fetch` decompresses responses. */

/** A shorter body fits in a few packets, so compressing it would only add latency. */
const COMPRESSED_BYTES_MIN = 16 << 10;
/** The most bytes that UTF-8 needs for one UTF-16 code unit. */
const BYTES_PER_UNIT_MAX = 3;

/** Returns the bytes of a body if it is large enough to compress. */
export function compressible(body: string | undefined): Uint8Array<ArrayBuffer> | undefined {
  if (body === undefined || body.length * BYTES_PER_UNIT_MAX < COMPRESSED_BYTES_MIN) return undefined;
  const plain = new TextEncoder().encode(body);
  return plain.length < COMPRESSED_BYTES_MIN ? undefined : plain;
}

/** Returns the gzip form of a body, or undefined if that is not smaller or the runtime cannot compress. */
export async function gzip(plain: Uint8Array<ArrayBuffer>): Promise<Uint8Array<ArrayBuffer> | undefined> {
  try {
    const stream = new Response(plain).body?.pipeThrough(new CompressionStream("gzip"));
    const compressed = stream && new Uint8Array(await new Response(stream).arrayBuffer());
    return compressed && compressed.length < plain.length ? compressed : undefined;
  } catch {
    // Older browsers have no CompressionStream. The server accepts the plain body too.
    return undefined;
  }
}
