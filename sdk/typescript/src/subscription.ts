/**
 * The resumable event stream.
 *
 * The cursor advances only with complete messages, and every reconnection starts from it, so no event is lost or
 * repeated. The stream is read only while the consumer waits for a batch, which is the backpressure.
 */

import { GalooError, invalid, positive } from "./errors.js";
import { decodeEvent, type StoredEvent, type WireEvent } from "./events.js";
import { checkOptions } from "./options.js";
import { Backoff, sleep } from "./retry.js";
import { type Message, readMessages } from "./sse.js";
import { type CallOptions, decodeError, type Transport, type WireError } from "./transport.js";

/** Options of `Game.subscribe`. The time limits apply to each reconnection, and `signal` closes the subscription. */
export interface SubscribeOptions extends CallOptions {
  /** The start, if there is no cursor. Default: "now". */
  readonly from?: "start" | "now" | undefined;
  /** The cursor of the last batch that was processed. */
  readonly cursor?: string | undefined;
  /** Reconnects after this long without events or keep-alives, which come every 10 s. Default: 45,000. */
  readonly idleTimeoutMs?: number | undefined;
}

/** Events that arrived together. */
export interface EventBatch {
  readonly events: readonly StoredEvent[];
  /** The position after these events. Persist it together with their effects. */
  readonly cursor: string;
}

interface Stream {
  readonly connection: AbortController;
  readonly messages: AsyncGenerator<Message, void>;
}

/** The game's events in batches, for `for await`. Leaving the loop closes the subscription. */
export class Subscription implements AsyncIterable<EventBatch> {
  readonly #transport: Transport;
  readonly #options: SubscribeOptions;
  readonly #idleTimeoutMs: number;
  readonly #closed = new AbortController();
  readonly #batches = this.#run();
  #cursor: string;
  #stream: Stream | undefined;

  private constructor(transport: Transport, options: SubscribeOptions) {
    this.#transport = transport;
    this.#options = options;
    this.#idleTimeoutMs = positive("idleTimeoutMs", options.idleTimeoutMs ?? 45_000);
    this.#cursor = options.cursor ?? "";
    if (!/^[ -~]*$/.test(this.#cursor)) throw invalid("the cursor is not from a subscription");
    if (options.signal?.aborted) this.close();
    else options.signal?.addEventListener("abort", this.close);
  }

  /** @internal */
  static async open(transport: Transport, options: SubscribeOptions): Promise<Subscription> {
    checkOptions(options, "from", "cursor", "idleTimeoutMs");
    const subscription = new Subscription(transport, options);
    try {
      await subscription.#connect();
    } catch (error) {
      subscription.close();
      throw error;
    }
    return subscription;
  }

  /** The position after the last batch that the iterator returned, or the start before the first batch. */
  get cursor(): string {
    return this.#cursor;
  }

  /** Closes the connection and ends the iteration, also while it waits. */
  readonly close = (): void => {
    this.#closed.abort();
    this.#stream?.connection.abort();
    this.#options.signal?.removeEventListener("abort", this.close);
  };

  [Symbol.asyncIterator](): AsyncIterator<EventBatch, void> {
    return this.#batches;
  }

  async *#run(): AsyncGenerator<EventBatch, void> {
    const { signal } = this.#closed;
    let backoff = new Backoff(20, 1_000);
    try {
      for (;;) {
        const next = await this.#next(this.#stream ?? (await this.#connect()));
        if (next instanceof GalooError) {
          if (signal.aborted) return;
          if (!next.retryable) throw next;
          this.#stream?.connection.abort();
          this.#stream = undefined;
          this.#transport.failOver();
          await sleep(backoff.nextMs(next.retryAfterMs), signal);
        } else {
          backoff = new Backoff(20, 1_000);
          yield next;
        }
      }
    } catch (error) {
      if (!signal.aborted) throw error;
    } finally {
      this.close();
    }
  }

  /** Connects and waits for the first message, which fixes the position. */
  async #connect(): Promise<Stream> {
    const { signal } = this.#closed;
    const request = this.#cursor
      ? { path: "events/stream", headers: { "Last-Event-ID": this.#cursor } }
      : { path: `events/stream?from=${this.#options.from ?? "now"}` };
    this.#stream = await this.#transport.send(request, { ...this.#options, signal }, async (response, connection) => {
      const messages = readMessages(response, connection, this.#idleTimeoutMs);
      const { done, value: first } = await messages.next();
      if (!done && first.event === "failed") throw this.#failure(first);
      if (done || first.event !== "position" || !first.id) throw new TypeError("the stream began without a position");
      this.#cursor = first.id;
      return { connection, messages };
    });
    if (signal.aborted) this.#stream.connection.abort();
    return this.#stream;
  }

  /** Returns the next batch, or the error that ended the stream. */
  async #next({ messages }: Stream): Promise<EventBatch | GalooError> {
    for (;;) {
      // A broken connection is the same as one that ended.
      const next = await messages.next().catch((error: unknown) => (error instanceof GalooError ? error : undefined));
      if (next instanceof GalooError) return next;
      if (!next || next.done || this.#closed.signal.aborted) {
        return new GalooError("unavailable", "the event stream ended", { retryable: true });
      }
      const { event, id, data } = next.value;
      try {
        if (event === "failed") return this.#failure(next.value);
        if (event !== "position" && event !== "events") continue;
        if (!id) throw new TypeError("no cursor");
        const wire = event === "events" ? (this.#transport.parse(data) as { events: WireEvent[] }).events : [];
        const events = wire.map(decodeEvent);
        this.#cursor = id;
        if (events.length > 0) return { events, cursor: id };
      } catch (cause) {
        return new GalooError("internal", `the event stream sent an invalid "${event}" message`, { cause });
      }
    }
  }

  #failure({ data }: Message): GalooError {
    return decodeError((this.#transport.parse(data) as { error: WireError }).error);
  }
}
