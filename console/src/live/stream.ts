// Follows a game's event stream. EventSource cannot send credentials, so this uses fetch.
import { createParser } from "eventsource-parser";
import { gameUrl, type GameEvent } from "../api/game";
import { messageOf } from "../api/rpc";
import { send } from "../api/transport";
import { sleep } from "../state/poll";
import { parseJson } from "../values/json";

const RECONNECT_MS = 2000;

interface Listener {
  /** Also called without events when the stream is established. */
  received: (events: GameEvent[]) => void;
  failed: (message: string) => void;
}

/** Delivers each new event once, across reconnections, until the signal is aborted. */
export async function follow(game: string, listener: Listener, signal: AbortSignal): Promise<void> {
  let cursor: string | undefined;
  const parser = createParser({
    onEvent({ id, data }) {
      const { events = [], error } = parseJson(data) as { events?: GameEvent[]; error?: { message: string } };
      if (error) throw new Error(error.message);
      cursor = id ?? cursor;
      listener.received(events);
    },
  });
  for (;;) {
    try {
      parser.reset();
      const { body } = await send(gameUrl(game, "events/stream"), {
        signal,
        headers: cursor ? { "last-event-id": cursor } : {},
      });
      const write = async (chunk: string): Promise<void> => {
        const startedMs = performance.now();
        parser.feed(chunk);
        // Backpressure keeps the page responsive when the game is faster than the browser.
        await sleep(performance.now() - startedMs);
      };
      await body?.pipeThrough(new TextDecoderStream()).pipeTo(new WritableStream({ write }), { signal });
      listener.failed("The node closed the stream.");
    } catch (error) {
      if (signal.aborted) return;
      listener.failed(messageOf(error));
    }
    await sleep(RECONNECT_MS);
  }
}
