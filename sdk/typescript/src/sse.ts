/** A reader of server-sent events. `EventSource` cannot send an API key or change nodes. */

import { GalooError } from "./errors.js";
import type { Connection, HttpResponse } from "./http.js";

/** The limit for one message, in UTF-16 code units. */
const MESSAGE_LENGTH_MAX = 128 << 20;

/** A complete message of the stream. */
export interface Message {
  readonly event: string;
  readonly id: string | undefined;
  readonly data: string;
}

/**
 * Yields the messages of a response, and drops an incomplete last one. Lines end with LF or CRLF.
 *
 * Aborts `connection` if no bytes arrive for `idleTimeoutMs`. Time that the consumer spends between messages does not
 * count.
 */
export async function* readMessages(
  response: HttpResponse,
  connection: Pick<Connection, "abort">,
  idleTimeoutMs: number,
): AsyncGenerator<Message, void> {
  if (!response.body) return;
  const reader = response.body.getReader();
  const decoder = new TextDecoder();
  let partial = "";
  let fields = new Map<string, string>();
  for (;;) {
    const timer = setTimeout(() => {
      connection.abort();
    }, idleTimeoutMs);
    const { done, value } = await reader.read().finally(() => {
      clearTimeout(timer);
    });
    if (done) return;
    const lines = decoder.decode(value, { stream: true }).split("\n");
    lines[0] = partial + (lines[0] ?? "");
    partial = lines.pop() ?? "";
    for (const line of lines) {
      const [, name, text = ""] = /^(event|id|data): ?(.*?)\r?$/s.exec(line) ?? [];
      const earlier = name === "data" ? fields.get(name) : undefined;
      if (name !== undefined) {
        fields.set(name, earlier === undefined ? text : `${earlier}\n${text}`);
      } else if (line === "" || line === "\r") {
        const data = fields.get("data");
        if (data !== undefined) yield { event: fields.get("event") ?? "message", id: fields.get("id"), data };
        fields = new Map();
      }
    }
    if (partial.length + (fields.get("data")?.length ?? 0) > MESSAGE_LENGTH_MAX) {
      throw new GalooError("too_large", `a message of the stream exceeds ${MESSAGE_LENGTH_MAX} characters`);
    }
  }
}
