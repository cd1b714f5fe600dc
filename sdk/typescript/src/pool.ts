/**
 * A pool of HTTP/1.1 connections for Node.js. It imports only types from Node.js, so browsers can load it.
 *
 * A connection is either idle or belongs to one call, and it becomes idle only after a complete response. A call that
 * ends in any other way closes its connection, so that a late response cannot reach the next caller. The pool never
 * repeats a request.
 */

import type { OnReadOpts, Socket } from "node:net";
import type { SecureContext } from "node:tls";

import type { Connection, HttpRequest, HttpResponse } from "./http.js";
import { BODY_BYTES_MAX, ResponseReader, tooLarge } from "./response-reader.js";

/** The limit for the TCP and TLS handshakes, as in the global `fetch`. */
const CONNECT_MS_MAX = 10_000;
/** An idle connection is closed after this time, as in the global `fetch`. */
export const IDLE_MS_MAX = 4_000;
/** A request that coincides with a proxy's `Keep-Alive` timeout has an unknown outcome, so reuse ends earlier. */
const IDLE_MARGIN_MS = 1_000;
/** The silence after which TCP probes a connection, so that a NAT gateway keeps it during a long call. */
const TCP_KEEPALIVE_MS = 60_000;
const READ_BYTES_MAX = 64 << 10;
const DECOMPRESSORS = new Map<string, "gunzip" | "inflate" | "brotliDecompress">([
  ["gzip", "gunzip"],
  ["x-gzip", "gunzip"],
  ["deflate", "inflate"],
  ["br", "brotliDecompress"],
]);

const decoder = new TextDecoder();
/** All sockets read into this buffer, which saves an allocation per read. Each read is parsed before the next one. */
let readBuffer: Buffer | undefined;

/** The connections to any number of origins, with the same TLS settings. Needs `process.getBuiltinModule`. */
export class Pool {
  readonly #secureContext: SecureContext | undefined;
  readonly #endpoints = new Map<string, Endpoint>();

  /** Without `secureContext`, the pool has the default TLS settings of Node.js. */
  constructor(secureContext?: SecureContext) {
    this.#secureContext = secureContext;
  }

  /** Starts a request. Returns undefined if its path or a header has a character that could end a line. */
  start(request: HttpRequest): Connection | undefined {
    let endpoint = this.#endpoints.get(request.origin);
    if (!endpoint) {
      endpoint = new Endpoint(new URL(request.origin), this.#secureContext);
      this.#endpoints.set(request.origin, endpoint);
    }
    const message = encode(request, endpoint.url.host);
    return message === undefined ? undefined : endpoint.acquire().send(message);
  }
}

function encode({ method, path, headers, body }: HttpRequest, host: string): string | Uint8Array | undefined {
  if (/[^!-~]/.test(path)) return undefined;
  // Some firewalls refuse a request without a User-Agent. The value is that of `fetch`.
  let head = `${method} ${path} HTTP/1.1\r\nHost: ${host}\r\nUser-Agent: node\r\nAccept-Encoding: gzip\r\n`;
  for (const [name, value] of Object.entries(headers)) {
    if (/[^ -~]/.test(value)) return undefined;
    head += `${name}: ${value}\r\n`;
  }
  if (body !== null || method === "PUT") head += `Content-Length: ${Buffer.byteLength(body ?? "")}\r\n`;
  head += "\r\n";
  return body === null || typeof body === "string" ? head + (body ?? "") : Buffer.concat([Buffer.from(head), body]);
}

/** One origin and its idle connections. */
class Endpoint {
  readonly url: URL;
  readonly #secureContext: SecureContext | undefined;
  /** The latest TLS session, which shortens the next handshake. */
  #session: Buffer | undefined;
  /** Oldest first. */
  readonly #idle: PooledSocket[] = [];
  /** The global function is missing in some test environments. */
  readonly #setImmediate = process.getBuiltinModule("node:timers").setImmediate;

  constructor(url: URL, secureContext: SecureContext | undefined) {
    this.url = url;
    this.#secureContext = secureContext;
  }

  /** Returns the newest idle connection, so that the others expire after a burst, or else a new one. */
  acquire(): PooledSocket {
    for (let pooled; (pooled = this.#idle.pop()); ) {
      if (pooled.isReusable) return pooled;
      pooled.close();
    }
    return new PooledSocket(this);
  }

  /**
   * Makes a connection idle in the next turn of the event loop. A caller's next request thus takes another connection,
   * which leaves time to notice surplus bytes, or a proxy that closes this one without notice.
   */
  release(pooled: PooledSocket): void {
    this.#setImmediate(() => {
      if (pooled.isReusable) this.#idle.push(pooled);
      else pooled.close();
    });
  }

  /** Forgets a closed connection. */
  remove(pooled: PooledSocket): void {
    const index = this.#idle.indexOf(pooled);
    if (index >= 0) this.#idle.splice(index, 1);
  }

  /** Opens a socket. Calls `onReady` after the handshakes, which include the verification of the certificate. */
  connect(onread: OnReadOpts, onReady: () => void): Socket {
    const net = process.getBuiltinModule("node:net");
    const { protocol, hostname, port } = this.url;
    // A URL has brackets around an IPv6 address.
    const host = hostname.replace(/^\[|\]$/g, "");
    if (protocol === "http:") return net.connect({ host, port: Number(port || 80), onread }, onReady);

    const options = {
      host,
      port: Number(port || 443),
      onread,
      // TLS does not permit an IP address as the server's name.
      servername: net.isIP(host) ? undefined : host,
      ALPNProtocols: ["http/1.1"],
      secureContext: this.#secureContext,
      session: this.#session,
    };
    const socket = process.getBuiltinModule("node:tls").connect(options, onReady);
    socket.on("session", (session) => (this.#session = session));
    return socket.on("error", () => (this.#session = undefined));
  }
}

/** A request whose response is incomplete. */
interface Call {
  readonly message: string | Uint8Array;
  readonly reader: ResponseReader;
  readonly resolve: (response: HttpResponse) => void;
  readonly reject: (error: Error) => void;
}

/** One connection. It fails with the error codes of the global `fetch`, on which the retries depend. */
class PooledSocket {
  readonly #endpoint: Endpoint;
  readonly #socket: Socket;
  #isReady = false;
  #call: Call | undefined;
  /** The end of reuse, on the clock of `performance.now`. A timer would be late in a process that was suspended. */
  #expiryMs = 0;

  constructor(endpoint: Endpoint) {
    const buffer = (readBuffer ??= Buffer.alloc(READ_BYTES_MAX));
    const callback = (bytes: number): boolean => {
      this.#onData(buffer.subarray(0, bytes));
      return true;
    };
    this.#endpoint = endpoint;
    this.#socket = endpoint.connect({ buffer, callback }, () => this.#onReady());
    this.#socket
      .setTimeout(CONNECT_MS_MAX)
      .on("timeout", () => this.#onSilence())
      .on("error", (cause) => this.#fail(fetchFailed(cause)))
      .on("end", () => this.#onEnd())
      .on("close", () => this.#fail(closedEarly()));
  }

  get isReusable(): boolean {
    return !this.#socket.destroyed && performance.now() < this.#expiryMs;
  }

  send(message: string | Uint8Array): Connection {
    let call: Call;
    const response = new Promise<HttpResponse>((resolve, reject) => {
      call = this.#call = { message, reader: new ResponseReader(), resolve, reject };
    });
    this.#socket.ref();
    // A request that is aborted during the handshakes must not be sent.
    if (this.#isReady) this.#socket.write(message);

    const abort = (): void => {
      // After a complete response, the socket may already serve another call.
      if (this.#call === call) this.close();
      call.reject(new DOMException("This operation was aborted", "AbortError"));
    };
    return { response, abort };
  }

  close(): void {
    this.#call = undefined;
    this.#socket.destroy();
    this.#endpoint.remove(this);
  }

  #onReady(): void {
    this.#isReady = true;
    this.#socket.setNoDelay().setKeepAlive(true, TCP_KEEPALIVE_MS).setTimeout(IDLE_MS_MAX);
    if (this.#call) this.#socket.write(this.#call.message);
  }

  #onData(data: Buffer): void {
    const call = this.#call;
    if (!call) {
      // Bytes without a request, such as a proxy's 408, must not become the response to the next one.
      this.close();
      return;
    }
    try {
      if (call.reader.feed(data)) this.#complete(call);
    } catch (error) {
      this.#fail(error as Error);
    }
  }

  #onEnd(): void {
    if (this.#call?.reader.endsAtClose) this.#complete(this.#call);
    else this.#fail(closedEarly());
  }

  /** A call that waits for its response is limited only by the timeout of its attempt. */
  #onSilence(): void {
    if (!this.#isReady) this.#fail(socketFailed("UND_ERR_CONNECT_TIMEOUT", `no connection in ${CONNECT_MS_MAX} ms`));
    else if (!this.#call) this.close();
  }

  #complete({ reader, resolve, reject }: Call): void {
    const { status, headers: received } = reader;
    const body = reader.body();
    this.#call = undefined;
    // A server may refuse a large request before all of it is written.
    if (reader.keepsAlive && this.#socket.writableLength === 0) {
      this.#expiryMs = performance.now() + idleMs(received.get("keep-alive"));
      this.#socket.unref();
      this.#endpoint.release(this);
    } else {
      this.close();
    }

    const headers = { get: (name: string) => received.get(name.toLowerCase()) ?? null };
    const respond = (plain: Uint8Array): void => {
      const text = (): Promise<string> => Promise.resolve(decoder.decode(plain));
      resolve({ ok: status < 300, status, headers, text });
    };
    const encodings = received.get("content-encoding");
    if (encodings === undefined || body.length === 0) respond(body);
    else decompress(body, encodings).then(respond, reject);
  }

  #fail(error: Error): void {
    this.#call?.reject(error);
    this.close();
  }
}

/** Returns the time for which a connection may be reused after a response with this `Keep-Alive` header. */
function idleMs(keepAlive: string | undefined): number {
  const seconds = keepAlive && /\btimeout=(\d+)/i.exec(keepAlive)?.[1];
  return seconds ? Math.min(IDLE_MS_MAX, 1_000 * Number(seconds) - IDLE_MARGIN_MS) : IDLE_MS_MAX;
}

/** Reverses the encodings of a `Content-Encoding` header, off the main thread. Ignores unknown ones, like `fetch`. */
async function decompress(body: Uint8Array, encodings: string): Promise<Uint8Array> {
  const zlib = process.getBuiltinModule("node:zlib");
  // Each layer may expand to the limit, so their number is limited too. Further ones leave the body invalid.
  for (const encoding of encodings.toLowerCase().split(",").reverse().slice(0, 5)) {
    const method = DECOMPRESSORS.get(encoding.trim());
    if (!method) break;
    body = await new Promise((resolve, reject) => {
      const run: typeof zlib.gunzip = zlib[method];
      run(body, { maxOutputLength: BODY_BYTES_MAX, chunkSize: 64 << 10 }, (cause, plain) => {
        if (!cause) resolve(plain);
        else reject(cause instanceof RangeError ? tooLarge() : fetchFailed(cause));
      });
    });
  }
  return body;
}

function fetchFailed(cause: Error): Error {
  return new TypeError("fetch failed", { cause });
}

function socketFailed(code: string, message: string): Error {
  return fetchFailed(Object.assign(new Error(message), { code }));
}

function closedEarly(): Error {
  return socketFailed("UND_ERR_SOCKET", "the connection was closed before the response was complete");
}
