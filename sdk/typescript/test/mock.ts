/** A scripted HTTP server on loopback. */

import { execFileSync } from "node:child_process";
import { once } from "node:events";
import type { IncomingHttpHeaders, RequestListener, Server, ServerResponse } from "node:http";
import { createServer } from "node:http";
import { createServer as createTlsServer } from "node:https";
import type { AddressInfo, Socket } from "node:net";
import { buffer } from "node:stream/consumers";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { gunzipSync } from "node:zlib";

import { connect, type ConnectOptions, type Game } from "galoo";
import { tlsFetch } from "galoo/node";

export interface Received {
  method: string;
  url: string;
  headers: IncomingHttpHeaders;
  socket: Socket;
  key: unknown;
  /** Decompressed, if necessary. */
  body: string;
}

export type Reply = (response: ServerResponse, request: Received) => unknown;

export interface Mock {
  server: Server;
  address: string;
  requests: Received[];
  game: (options?: Partial<ConnectOptions>) => Game;
  stop: () => void;
}

/** Starts a server that gives the replies in order and then repeats the last one. */
export function mock(t: TestContext, ...replies: Reply[]): Promise<Mock> {
  return serve(t, replies, undefined);
}

/** Starts such a server with TLS. Its clients trust it through `tlsFetch`. */
export function mockTls(t: TestContext, ...replies: Reply[]): Promise<Mock> {
  return serve(t, replies, certificate());
}

const certificates = new Map<string, string>();

/** Returns the PEM text of a key and its self-signed certificate for a name. */
export function certificate(name = "IP:127.0.0.1"): string {
  const key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout -";
  const flags = `req -x509 ${key} -subj /CN=mock -addext subjectAltName=${name}`.split(" ");
  const pem = certificates.get(name) ?? execFileSync("openssl", flags, { encoding: "utf8", stdio: "pipe" });
  certificates.set(name, pem);
  return pem;
}

/** Starts such a server, with TLS if `pem` is a key and its certificate. */
export async function serve(t: TestContext, replies: Reply[], pem: string | undefined): Promise<Mock> {
  const requests: Received[] = [];
  const listener: RequestListener = (request, response) => {
    const { socket } = request;
    void buffer(request).then((bytes) => {
      const { method = "", url = "", headers } = request;
      const body = (headers["content-encoding"] === "gzip" ? gunzipSync(bytes) : bytes).toString();
      const received = { method, url, headers, socket, key: headers["idempotency-key"], body };
      requests.push(received);
      replies[Math.min(requests.length, replies.length) - 1]?.(response, received);
    }, hang);
  };
  const tls = { key: pem, cert: pem, ca: pem, requestCert: true, rejectUnauthorized: false };
  const server = pem ? createTlsServer(tls, listener) : createServer(listener);
  // Like release 0.4.0, the server has no call streams.
  server.on("upgrade", (_, socket) => socket.on("error", hang).end("HTTP/1.1 404 Not Found\r\n\r\n"));
  await once(server.listen(0, "127.0.0.1"), "listening");
  const stop = (): void => server.close().closeAllConnections();
  t.after(stop);
  const address = `${pem ? "https" : "http"}://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const game: Mock["game"] = (options) =>
    connect(address, { game: "g", fetch: pem ? tlsFetch({ ca: pem }) : undefined, ...options });
  return { server, address, requests, stop, game };
}

/** Responds with a value, or with JSON text. */
export function ok(body: unknown, status = 200): Reply {
  return (response) => response.writeHead(status).end(typeof body === "string" ? body : JSON.stringify(body));
}

export function failure(status: number, code: string, fields: object = {}): Reply {
  return ok({ error: { code, message: code, retryable: [429, 503, 504].includes(status), ...fields } }, status);
}

export function bodyOf(request: Received | undefined): unknown {
  return JSON.parse(request?.body ?? "");
}

/** Returns the method and the route below the game of each request. */
export function routesOf(requests: readonly Received[]): string[] {
  return requests.map(({ method, url }) => `${method} ${url.replace("/v1/games/g/", "")}`);
}

/** Returns a cell on the wire. */
export function cell(family: string, qualifier: string, value: unknown): object {
  return { family, qualifier, value, version: "1", expires_ms: null };
}

/** Responds to a SQL statement. */
export function rows(...values: unknown[][]): Reply {
  return ok({ columns: [], rows: values });
}

/** Sends `text` and keeps the connection open. */
export function open(text: string): Reply {
  return (response) => response.write(text);
}

export const drop: Reply = (response) => response.destroy();
export const hang = (): undefined => undefined;
export const committed = ok({ version: "7", results: [], duplicate: false });

/** Responds to a batch with one result per code. */
export function results(...codes: string[]): Reply {
  const result = (code: string): object =>
    code === "ok"
      ? { status: "ok" }
      : { status: "error", error: { code, message: code, retryable: code === "unavailable" } };
  return ok({ duplicate: false, results: codes.map(result) });
}

export function eventsOf({ body }: Received): { event_time_ms?: number; properties: { i: number } }[] {
  return (JSON.parse(body) as { events: [] }).events;
}

export const stored: Reply = (response, request) => results(...eventsOf(request).map(() => "ok"))(response, request);

export async function until(condition: () => boolean): Promise<void> {
  const deadline = Date.now() + 20_000;
  while (!condition()) {
    if (Date.now() > deadline) throw new Error(`timed out waiting for ${String(condition)}`);
    await sleep(2);
  }
}
