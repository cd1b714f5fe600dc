/**
 * Delivery of the queue: the choice of the next request and its credential, the player tokens, and the backoff.
 *
 * The tabs take turns, with one request each. Without Web Locks, two may send the same segment, which the event ids
 * make harmless.
 */

import { type Batch, eventIdOf, linesOf, nextBatch, PROBE } from "./batches.js";
import type { Clock } from "./clock.js";
import { ANONYMOUS_PREFIX, type Manifest, type Merge, type Segment } from "./manifest.js";
import { callGame, messageOf, type Settings } from "./options.js";
import { takeTurn } from "./page.js";
import type { Queue } from "./queue.js";
import { type ClientRequest, type Outcome, send, sendAndForget } from "./request.js";

const BACKOFF_MS_MIN = 1000;
const BACKOFF_MS_MAX = 120_000;
const TOKEN_REQUEST_INTERVAL_MS = 30_000;
const TOKENS_MAX = 16;
/** No working proxy refuses a batch of this size, so a 413 to it is an ordinary failure. */
const BATCH_BYTES_MIN = 1 << 10;
/** A single event above this size is dropped after this many attempts that only a 413 without CORS explains. */
const UNANSWERED_BYTES_MIN = 4 << 10;
const UNANSWERED_ATTEMPTS_MAX = 5;
/** Browsers allow 64 KiB of keepalive bodies in flight. The remainder is left to the page's other beacons. */
const KEEPALIVE_BYTES_MAX = 60_000;

interface Token {
  readonly playerId: string;
  readonly text: string;
  /** The ids for which the node has refused this token. */
  readonly deniedIds: Set<string>;
}

/** A segment or a merge. It has either a token or the ingest key. */
type Job = { readonly credential: string; readonly token?: Token } & ({ segment: Segment } | { merge: Merge });

type Failure = Outcome & { kind: "failed" };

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
  /** Aborting it ends this tab's turn to send. */
  #turn: AbortController | undefined;
  /** The size of a batch before compression. It shrinks when a proxy refuses a batch. */
  #batchBytesMax = Infinity;
  /** The consecutive attempts of a single event that got no response, although a probe did. */
  #unanswered = 0;
  /** The number of lines of one segment that this tab has delivered, in batches smaller than the segment. */
  #progress = { segmentId: "", lines: 0 };
  /** The events that this page has sent since it started to close, and their size. */
  #handedOff = { eventIds: new Set<string>(), bytes: 0 };

  constructor(settings: Settings, queue: Queue, clock: Clock) {
    this.#settings = settings;
    this.#queue = queue;
    this.#clock = clock;
    this.#interval = setInterval(() => this.start(), settings.sendIntervalMs);
    queue.onOptOut = () => {
      this.#tokens.clear();
      this.#cancelRequest();
    };
    queue.onLeaving = () => {
      // A page with a lock could not enter the browser's back/forward cache.
      this.#turn?.abort();
      this.#handOff();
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
    this.#turn?.abort();
  }

  /** A closing page would not learn the outcome of a request, so it hands its events off instead. */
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
        this.#handedOff = { eventIds: new Set(), bytes: 0 };
        this.#requestToken();
        while (this.#maySend() && (await this.#sendInTurn()));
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

  async #sendInTurn(): Promise<boolean> {
    const turn = (this.#turn = new AbortController());
    try {
      await takeTurn(this.#settings.storageName, turn.signal);
      return this.#maySend() && (await this.#sendNext());
    } finally {
      turn.abort();
    }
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

    const lines = "segment" in job ? await this.#undeliveredLines(job.segment) : [];
    const batch = nextBatch(lines, this.#batchBytesMax, this.#clock);
    if (!this.#maySend()) return false;
    // Another tab has dropped the segment since the transaction.
    if ("segment" in job && batch.body === "") return this.#remove(job).then(() => true);

    let outcome = await send(this.#requestOf(job, batch), this.#clock, controller);
    if (outcome.kind === "failed" && "segment" in job && (await this.#isTooLarge(job, batch, outcome, controller))) {
      if (batch.events > 1) {
        this.#batchBytesMax = batch.bytes / 2;
        return true;
      }
      const isCertain = batch.bytes > UNANSWERED_BYTES_MIN && ++this.#unanswered >= UNANSWERED_ATTEMPTS_MAX;
      if (outcome.status === 413 || isCertain) {
        outcome = { kind: "final", rejected: 1, reason: `a proxy refuses an event of ${batch.bytes} bytes` };
      }
    }

    if (outcome.kind === "final") {
      this.#isFailing = false;
      this.#unanswered = 0;
      this.#backoffMs = BACKOFF_MS_MIN;
      const isPartial = batch.events < lines.length;
      if (isPartial) this.#progress.lines += batch.events;
      // Only the tab that removes a job reports its rejection.
      const isFirst = isPartial || (await this.#remove(job));
      if (isFirst && outcome.reason !== undefined) this.#settings.report("rejected", outcome.reason, outcome.rejected);
    } else if (this.#request === controller) {
      this.#handleFailure(job, outcome);
    }
    return true;
  }

  async #undeliveredLines({ id }: Segment): Promise<string[]> {
    if (this.#progress.segmentId !== id) this.#progress = { segmentId: id, lines: 0 };
    return linesOf(await this.#queue.read(id)).slice(this.#progress.lines);
  }

  /** A proxy's 413 rarely has CORS headers. The page then sees no response, but gets one to a probe. */
  async #isTooLarge(job: Job, batch: Batch, { status }: Failure, controller: AbortController): Promise<boolean> {
    if (batch.bytes <= BATCH_BYTES_MIN) return false;
    if (status !== 0) return status === 413;
    return this.#maySend() && (await send(this.#requestOf(job, PROBE), this.#clock, controller)).kind === "final";
  }

  /**
   * Sends the events that a closing page has in memory, because the player may never return.
   *
   * The page cannot learn the outcome, so the events stay in the queue until a later request is acknowledged, however
   * late that is. The node drops the duplicates by their ids.
   */
  #handOff(): void {
    if (this.#isStopped || !navigator.onLine) return;
    for (const [id, text] of this.#queue.recentEvents()) {
      const credential = this.#tokenFor(id)?.text ?? (this.#permitsKey(id) ? this.#settings.ingestKey : undefined);
      const lines = linesOf(text).filter((line) => !this.#handedOff.eventIds.has(eventIdOf(line)));
      while (credential !== undefined && lines.length > 0) {
        const freeBytes = KEEPALIVE_BYTES_MAX - this.#handedOff.bytes;
        const bytesMax = Math.min(freeBytes, this.#batchBytesMax);
        const batch = nextBatch(lines, bytesMax, this.#clock);
        if (batch.events === 0 || batch.bytes > freeBytes) break;
        sendAndForget(this.#batchRequest(credential, batch), this.#clock.now());
        this.#handedOff.bytes += batch.bytes;
        for (const line of lines.splice(0, batch.events)) this.#handedOff.eventIds.add(eventIdOf(line));
      }
    }
  }

  #tokenFor(id: string, { merges }: Readonly<Manifest> = this.#queue.manifest): Token | undefined {
    const token = this.#tokens.get(merges.find((merge) => merge.anonymousId === id)?.playerId ?? id);
    return token?.deniedIds.has(id) ? undefined : token;
  }

  #choose(manifest: Manifest): Job | undefined {
    const { segments, merges } = manifest;
    for (const segment of segments) {
      const token = this.#tokenFor(segment.playerId, manifest);
      if (token) return { segment, token, credential: token.text };
    }
    // The merge comes last, because only a pending merge says which token can send the anonymous id's events.
    for (const merge of merges) {
      const token = this.#tokenFor(merge.anonymousId, manifest);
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

  #requestOf(job: Job, batch: Batch): ClientRequest {
    const { credential } = job;
    if ("segment" in job) return this.#batchRequest(credential, batch);
    const url = `${this.#settings.gameUrl}/players/${job.merge.anonymousId}/alias`;
    return { url, credential, body: JSON.stringify({ to: job.merge.playerId }), events: undefined };
  }

  #batchRequest(credential: string, { body, events }: Batch): ClientRequest {
    return { url: `${this.#settings.gameUrl}/events`, credential, body, events };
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

  #handleFailure(job: Job, { status, reason, retryAfterMs }: Failure): void {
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
