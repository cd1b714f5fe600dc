/**
 * Delivery of the queue: the choice of the next request and its credential, the player tokens, and the backoff.
 *
 * A tab has one request in flight. Two tabs may send the same segment, which the event ids make harmless.
 */

import type { Clock } from "./clock.js";
import { ANONYMOUS_PREFIX, type Manifest, type Merge, type Segment } from "./manifest.js";
import { callGame, messageOf, type Settings } from "./options.js";
import type { Queue } from "./queue.js";
import { type ClientRequest, type Outcome, send } from "./request.js";

const BACKOFF_MS_MIN = 1000;
const BACKOFF_MS_MAX = 120_000;
const TOKEN_REQUEST_INTERVAL_MS = 30_000;
const TOKENS_MAX = 16;

interface Token {
  readonly playerId: string;
  readonly text: string;
  /** The ids for which the node has refused this token. */
  readonly deniedIds: Set<string>;
}

/** A segment or a merge. It has either a token or the ingest key. */
type Job = { readonly credential: string; readonly token?: Token } & ({ segment: Segment } | { merge: Merge });

export class Delivery {
  readonly #settings: Settings;
  readonly #queue: Queue;
  readonly #clock: Clock;
  readonly #interval: ReturnType<typeof setInterval>;
  /** By player, oldest first. */
  readonly #tokens = new Map<string, Token>();
  #tokenRequest: { playerId: string; atMs: number } | undefined;
  #running: Promise<void> | undefined;
  #isRequested = false;
  #request: AbortController | undefined;
  #backoff: ReturnType<typeof setTimeout> | undefined;
  #backoffMs = BACKOFF_MS_MIN;
  #isFailing = false;
  #isStopped = false;

  constructor(settings: Settings, queue: Queue, clock: Clock) {
    this.#settings = settings;
    this.#queue = queue;
    this.#clock = clock;
    this.#interval = setInterval(() => this.start(), settings.sendIntervalMs);
    queue.onOptOut = () => {
      this.#tokens.clear();
      this.#cancelRequest();
    };
  }

  /** Starts a delivery, now or after the running one. During a backoff, it starts when that ends. */
  start(): void {
    this.#isRequested = true;
    this.#running ??= this.#run();
  }

  /** Ends a backoff and starts a delivery, because the network may be back. */
  restart(): void {
    clearTimeout(this.#backoff);
    this.#backoff = undefined;
    this.#backoffMs = BACKOFF_MS_MIN;
    this.start();
  }

  setToken(playerId: string, text: string): void {
    if (!this.#queue.manifest.hasTokens) this.#queue.add({ kind: "token" });
    this.#tokens.delete(playerId);
    this.#tokens.set(playerId, { playerId, text, deniedIds: new Set() });
    for (const oldest of [...this.#tokens.keys()].slice(0, -TOKENS_MAX)) this.#tokens.delete(oldest);
    if (this.#tokenRequest?.playerId === playerId) this.#tokenRequest = undefined;
    this.start();
  }

  /** Delivers until nothing is left, a request fails or the time is up. No request follows. */
  async stop(timeoutMs: number): Promise<void> {
    const halt = (): void => {
      this.#isStopped = true;
      this.#cancelRequest();
    };
    const timer = setTimeout(halt, timeoutMs);
    clearInterval(this.#interval);
    this.restart();
    await this.#running;

    halt();
    clearTimeout(timer);
    clearTimeout(this.#backoff);
  }

  #cancelRequest(): void {
    this.#request?.abort();
    this.#request = undefined;
  }

  /** A closing page would not learn the outcome, and its next visit may come after the event id window. */
  #maySend(): boolean {
    const isOptedOut = this.#queue.identity.anonymousId === undefined;
    return !this.#isStopped && this.#backoff === undefined && !this.#queue.isLeaving && !isOptedOut;
  }

  async #run(): Promise<void> {
    // The caller finishes first, so that no callback of the game runs inside one of its calls.
    await Promise.resolve();
    while (this.#isRequested && this.#maySend()) {
      this.#isRequested = false;
      try {
        await this.#queue.write();
        this.#requestToken();
        while (this.#maySend() && (await this.#sendNext()));
      } catch (error) {
        this.#settings.report("storage", `the queue cannot be read or changed: ${messageOf(error)}`);
        this.#backOff(0);
      }
    }
    this.#running = undefined;
  }

  #requestToken(): void {
    const { playerId } = this.#queue.identity;
    const { onTokenNeeded } = this.#settings;
    if (playerId === undefined || !onTokenNeeded || this.#tokens.has(playerId)) return;

    const { merges, segments } = this.#queue.manifest;
    const merge = merges.filter((candidate) => candidate.playerId === playerId).at(-1);
    if (!merge && !segments.some((segment) => segment.playerId === playerId)) return;

    const atMs = performance.now();
    if (this.#tokenRequest?.playerId === playerId && atMs < this.#tokenRequest.atMs + TOKEN_REQUEST_INTERVAL_MS) return;
    this.#tokenRequest = { playerId, atMs };
    callGame(() => onTokenNeeded(playerId, merge?.anonymousId));
  }

  /** Returns false if nothing can be sent. */
  async #sendNext(): Promise<boolean> {
    // The controller exists before the segment is taken, so that an opt-out in between cancels its request.
    const controller = (this.#request = new AbortController());
    const job = await this.#queue.update((manifest) => {
      const next = this.#choose(manifest);
      if (next && "segment" in next) next.segment.isSealed = true;
      return next;
    });
    if (!job) return false;

    const request = await this.#requestOf(job);
    if (!this.#maySend()) return false;
    // Another tab has delivered or dropped the segment since the transaction.
    if (request.body === "") return this.#remove(job).then(() => true);

    const outcome = await send(request, () => this.#clock.now(), controller);
    if (outcome.kind === "final") {
      this.#isFailing = false;
      this.#backoffMs = BACKOFF_MS_MIN;
      // Only the tab that removes a job reports its rejection.
      const isFirst = await this.#remove(job);
      if (isFirst && outcome.reason !== undefined) this.#settings.report("rejected", outcome.reason, outcome.rejected);
    } else if (this.#request === controller) {
      this.#handleFailure(job, outcome);
    }
    return true;
  }

  #choose({ segments, merges }: Manifest): Job | undefined {
    const tokenFor = (id: string): Token | undefined => {
      const token = this.#tokens.get(merges.find((merge) => merge.anonymousId === id)?.playerId ?? id);
      return token?.deniedIds.has(id) ? undefined : token;
    };
    for (const segment of segments) {
      const token = tokenFor(segment.playerId);
      if (token) return { segment, token, credential: token.text };
    }
    // The merge comes last, because only a pending merge says which token can send the anonymous id's events.
    for (const merge of merges) {
      const token = tokenFor(merge.anonymousId);
      const isDrained = segments.every((segment) => segment.playerId !== merge.anonymousId);
      if (token && isDrained) return { merge, token, credential: token.text };
    }

    const { ingestKey } = this.#settings;
    const segment = segments.find(({ playerId }) => this.#permitsKey(playerId));
    return segment && ingestKey !== undefined ? { segment, credential: ingestKey } : undefined;
  }

  /**
   * The ingest key must not defeat a revocation or an erasure. A game that cannot renew a token needs the key for its
   * current player.
   */
  #permitsKey(id: string): boolean {
    if (id.startsWith(ANONYMOUS_PREFIX)) return true;
    return !this.#settings.onTokenNeeded && (id === this.#queue.identity.playerId || !this.#queue.manifest.hasTokens);
  }

  async #requestOf(job: Job): Promise<ClientRequest> {
    const { gameUrl } = this.#settings;
    const { credential } = job;
    if ("merge" in job) {
      const url = `${gameUrl}/players/${job.merge.anonymousId}/alias`;
      return { url, credential, body: JSON.stringify({ to: job.merge.playerId }), events: undefined };
    }
    const body = await this.#queue.read(job.segment.id);
    return { url: `${gameUrl}/events`, credential, body, events: body.split("\n").length - 1 };
  }

  /** Returns whether the job was still in the queue. */
  #remove(job: Job): Promise<boolean> {
    return this.#queue.update((manifest, chunks) => {
      const before = manifest.merges.length + manifest.segments.length;
      if ("merge" in job) {
        manifest.merges = manifest.merges.filter(({ anonymousId }) => anonymousId !== job.merge.anonymousId);
      } else {
        manifest.segments = manifest.segments.filter(({ id }) => id !== job.segment.id);
        chunks.delete(job.segment.id);
      }
      return manifest.merges.length + manifest.segments.length < before;
    });
  }

  #handleFailure(job: Job, { status, reason, retryAfterMs }: Outcome & { kind: "failed" }): void {
    const { report } = this.#settings;
    const { token } = job;
    if (token && status === 403) {
      token.deniedIds.add("merge" in job ? job.merge.anonymousId : job.segment.playerId);
      report("denied", reason);
      return;
    }

    const wasFailing = this.#isFailing;
    this.#isFailing = true;
    this.#backOff(retryAfterMs);
    if (token && status === 401) {
      if (this.#tokens.get(token.playerId) === token) this.#tokens.delete(token.playerId);
    } else if (!token && [401, 403, 404].includes(status)) {
      report("denied", reason);
    } else if (!wasFailing) {
      report("unavailable", reason);
    }
  }

  #backOff(retryAfterMs: number): void {
    const delayMs = Math.max(this.#backoffMs * (0.5 + 0.5 * Math.random()), Math.min(retryAfterMs, BACKOFF_MS_MAX));
    this.#backoffMs = Math.min(2 * this.#backoffMs, BACKOFF_MS_MAX);
    this.#backoff = setTimeout(() => {
      this.#backoff = undefined;
      this.start();
    }, delayMs);
  }
}
