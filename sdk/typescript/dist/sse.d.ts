/** A reader of server-sent events. `EventSource` cannot send an API key or change nodes. */
import type { Connection, HttpResponse } from "./http.js";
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
export declare function readMessages(response: HttpResponse, connection: Pick<Connection, "abort">, idleTimeoutMs: number): AsyncGenerator<Message, void>;
