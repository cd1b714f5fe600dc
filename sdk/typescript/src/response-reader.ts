/**
 * The parser of one HTTP/1.1 response, without I/O. It runs only in Node.js.
 *
 * It rejects any response whose end is ambiguous, because the remainder could pass for the next response.
 */

/** The limit for a body before and after decompression. It is about the length of V8's longest string. */
export const BODY_BYTES_MAX = 512 << 20;
/** The bytes of headers, trailers, chunk sizes and interim responses that may arrive without a byte of the body. */
const HEAD_BYTES_MAX = 128 << 10;
const LINE_FEED = 10;
const STATUS_LINE = /^HTTP\/1\.[01] [1-9]\d\d(?: |$)/;
const HEADER_NAME = /^[\w!#$%&'*+.^`|~-]+$/;
const CHUNK_SIZE = /^[\da-f]+[ \t]*(?:;|$)/i;

/** The part of the response that the reader expects next. */
type State = "status" | "header" | "body" | "body-until-close" | "chunk-size" | "chunk" | "chunk-end" | "trailer";

/** Collects the status, headers and body of a response. It skips interim responses, such as 103. */
export class ResponseReader {
  status = 0;
  /** By lower-case name. The values of a repeated header are joined with commas. */
  readonly headers = new Map<string, string>();
  /** The server accepts another request, and has sent nothing after the response. */
  keepsAlive = false;
  #state: State | "complete" = "status";
  /** The start of a line whose end has not arrived. */
  #partialLine = "";
  #headBytes = 0;
  /** The missing bytes of the body or of the current chunk. */
  #remainingBytes = 0;
  readonly #parts: Buffer[] = [];
  #bodyBytes = 0;

  /** Parses received bytes, which it copies, and returns whether the response is complete. Throws if it is invalid. */
  feed(data: Buffer): boolean {
    let offset = 0;
    while (offset < data.length && this.#state !== "complete") {
      offset = this.#remainingBytes > 0 ? this.#readBody(data, offset) : this.#readLine(data, offset, this.#state);
    }
    if (offset < data.length) this.keepsAlive = false;
    return this.#state === "complete";
  }

  /** Whether the end of the connection completes the response, which has neither a length nor chunks. */
  get endsAtClose(): boolean {
    return this.#state === "body-until-close";
  }

  /** Returns the body, which may be compressed. */
  body(): Buffer {
    const [first] = this.#parts;
    return first?.length === this.#bodyBytes ? first : Buffer.concat(this.#parts);
  }

  #readBody(data: Buffer, offset: number): number {
    const bytes = Math.min(this.#remainingBytes, data.length - offset);
    this.#bodyBytes += bytes;
    if (this.#bodyBytes > BODY_BYTES_MAX) throw tooLarge();
    const part = Buffer.allocUnsafe(bytes);
    data.copy(part, 0, offset, offset + bytes);
    this.#parts.push(part);

    this.#headBytes = 0;
    this.#remainingBytes -= bytes;
    if (this.#remainingBytes === 0) this.#state = this.#state === "chunk" ? "chunk-end" : "complete";
    return offset + bytes;
  }

  #readLine(data: Buffer, offset: number, state: State): number {
    const lineFeed = data.indexOf(LINE_FEED, offset);
    const end = lineFeed < 0 ? data.length : lineFeed + 1;
    this.#headBytes += end - offset;
    if (this.#headBytes > HEAD_BYTES_MAX) throw malformed(`more than ${HEAD_BYTES_MAX} bytes of headers`);

    const text = this.#partialLine + data.toString("latin1", offset, end);
    this.#partialLine = lineFeed < 0 ? text : "";
    if (lineFeed < 0) {
      // A server of another protocol may never end the line.
      if (state === "status" && !"HTTP/".startsWith(text.slice(0, 5))) throw malformed("an invalid status line");
    } else {
      if (text.indexOf("\r") !== text.length - 2 || text.length < 2) throw malformed("an invalid line ending");
      this.#state = this.#parseLine(text.slice(0, -2), state);
    }
    return end;
  }

  /** Returns the state after a line. */
  #parseLine(line: string, state: State): State | "complete" {
    switch (state) {
      case "status":
        if (!STATUS_LINE.test(line)) throw malformed("an invalid status line");
        this.status = Number(line.slice(9, 12));
        this.keepsAlive = line.startsWith("HTTP/1.1");
        return "header";
      case "header":
        if (line === "") return this.#endHeaders();
        this.#addHeader(line);
        return "header";
      case "chunk-size":
        if (!CHUNK_SIZE.test(line)) throw malformed("an invalid chunk size");
        this.#remainingBytes = parseInt(line, 16);
        return this.#remainingBytes > 0 ? "chunk" : "trailer";
      case "chunk-end":
        if (line !== "") throw malformed("a chunk that exceeds its size");
        return "chunk-size";
      case "trailer":
        return line === "" ? "complete" : "trailer";
      case "body":
      case "body-until-close":
      case "chunk":
        throw new Error("a body has no lines");
    }
  }

  #addHeader(line: string): void {
    const colon = line.indexOf(":");
    const name = line.slice(0, colon).toLowerCase();
    if (colon < 0 || !HEADER_NAME.test(name)) throw malformed("an invalid header");
    const value = line.slice(colon + 1).trim();
    const earlier = this.headers.get(name);
    this.headers.set(name, earlier === undefined ? value : `${earlier}, ${value}`);
  }

  /** Determines how the body ends, as in section 6.3 of RFC 9112. */
  #endHeaders(): State | "complete" {
    const { status, headers } = this;
    if (status === 101) throw malformed("a switch to another protocol");
    if (status < 200) {
      headers.clear();
      return "status";
    }
    if (/\bclose\b/i.test(headers.get("connection") ?? "")) this.keepsAlive = false;

    const length = headers.get("content-length");
    const encoding = headers.get("transfer-encoding");
    if (status === 204 || status === 304) {
      // These have no body, but a server that announces one may also send it.
      if (encoding !== undefined || (length ?? "0") !== "0") this.keepsAlive = false;
      return "complete";
    }
    if (encoding !== undefined) {
      if (encoding.toLowerCase() !== "chunked" || length !== undefined) throw malformed("an invalid Transfer-Encoding");
      return "chunk-size";
    }
    if (length !== undefined) {
      if (!/^\d+$/.test(length)) throw malformed("an invalid Content-Length");
      this.#remainingBytes = Number(length);
      return this.#remainingBytes > 0 ? "body" : "complete";
    }
    this.keepsAlive = false;
    this.#remainingBytes = Infinity;
    return "body-until-close";
  }
}

function malformed(defect: string): Error {
  return new SyntaxError(`the HTTP response has ${defect}`);
}

/** Not the code `too_large`, which would promise that a write was not applied. */
export function tooLarge(): Error {
  return new RangeError(`the response exceeds ${BODY_BYTES_MAX} bytes`);
}
