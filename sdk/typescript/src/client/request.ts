/** One request of a game client, and the meaning of its response. */

import { gzip } from "../compression.js";
import type { Clock } from "./clock.js";
import { messageOf } from "./options.js";

const COMPRESSED_BYTES_MIN = 1 << 10;
const TIMEOUT_MS = 30_000;
/** The codes with which Galoo refuses a request's content. A retry would get the same response. */
const FINAL_CODES: readonly unknown[] = ["invalid_argument", "too_large", "alias_refused"];

/** A batch of events as NDJSON, or a merge as JSON. */
export interface ClientRequest {
  readonly url: string;
  readonly credential: string;
  readonly body: string;
  /** The number of events in a batch. It is undefined for a merge. */
  readonly events: number | undefined;
}

export type Outcome =
  /** The node has decided on every event, or on the merge. With a `reason`, it has refused some or all of that. */
  | { readonly kind: "final"; readonly rejected: number; readonly reason: string | undefined }
  /** The request must be repeated. `status` is 0 if there was no response. */
  | { readonly kind: "failed"; readonly status: number; readonly reason: string; readonly retryAfterMs: number };

/** Nothing in a response can be trusted, because a proxy or a captive portal may have written it. */
interface WireResponse {
  player_id?: unknown;
  results?: unknown;
  status?: unknown;
  error?: { code?: unknown; message?: unknown; retry_after_ms?: unknown } | null;
}

/** Sends a request once, and tells the clock the node's time. Aborting `controller` ends it. Never rejects. */
export async function send(request: ClientRequest, clock: Clock, controller: AbortController): Promise<Outcome> {
  const timer = setTimeout(() => controller.abort(new Error(`timed out after ${TIMEOUT_MS} ms`)), TIMEOUT_MS);
  try {
    const plain = new TextEncoder().encode(request.body);
    const compressed = plain.length < COMPRESSED_BYTES_MIN ? undefined : await gzip(plain);
    // The clock is read last, because the node counts any delay after this as an error of the clock.
    const sentAtMs = clock.now();
    const headers = { ...headersOf(request, sentAtMs), ...(compressed && { "Content-Encoding": "gzip" }) };
    const { signal } = controller;
    const body = compressed ?? plain;
    const response = await fetch(request.url, { method: "POST", headers, body, signal, redirect: "error" });
    const outcome = outcomeOf(request.events, response.status, await response.text());
    // A page of another origin sees the header only if the response exposes it.
    const nodeMs = Date.parse(response.headers.get("Date") ?? "");
    if (outcome.kind === "final") clock.jumps.measure(sentAtMs, Number.isNaN(nodeMs) ? undefined : nodeMs);
    return outcome;
  } catch (error) {
    return { kind: "failed", status: 0, reason: `no response: ${messageOf(error)}`, retryAfterMs: 0 };
  } finally {
    clearTimeout(timer);
  }
}

/** Starts a request that outlives the page. It is not compressed, because a closing page cannot wait for that. */
export function sendAndForget(request: ClientRequest, sentAtMs: number): void {
  const { url, body } = request;
  const headers = headersOf(request, sentAtMs);
  fetch(url, { method: "POST", headers, body, keepalive: true, redirect: "error" }).catch(() => undefined);
}

function headersOf({ credential, events }: ClientRequest, sentAtMs: number): Record<string, string> {
  return {
    Authorization: `Bearer ${credential}`,
    "Content-Type": events === undefined ? "application/json" : "application/x-ndjson",
    "Galoo-Sent-At-Ms": String(sentAtMs),
  };
}

function outcomeOf(events: number | undefined, status: number, text: string): Outcome {
  const body = parse(text);
  let { error } = body;
  if (status === 200 && events === undefined && typeof body.player_id === "string") {
    return { kind: "final", rejected: 0, reason: undefined };
  }

  if (status === 200 && Array.isArray(body.results) && body.results.length === events) {
    const failures = (body.results as (WireResponse | null)[]).filter((result) => result?.status !== "ok");
    // An unknown outcome is not `retryable` without an idempotency key, but the event ids make every retry safe.
    const transient = failures.filter((result) => result?.error?.code !== "invalid_argument");
    if (transient.length === 0) {
      const reason = failures.length > 0 ? String(failures[0]?.error?.message) : undefined;
      return { kind: "final", rejected: failures.length, reason };
    }
    error = transient[0]?.error;
  } else if (status !== 200 && FINAL_CODES.includes(error?.code)) {
    return { kind: "final", rejected: events ?? 0, reason: String(error?.message) };
  }

  const message = typeof error?.message === "string" ? error.message : "the response is not from Galoo";
  const retryAfterMs = typeof error?.retry_after_ms === "number" ? error.retry_after_ms : 0;
  return { kind: "failed", status, reason: `HTTP ${status}: ${message}`, retryAfterMs };
}

function parse(text: string): WireResponse {
  try {
    return (JSON.parse(text) as WireResponse | null) ?? {};
  } catch {
    return {};
  }
}
