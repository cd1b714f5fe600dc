/**
 * The frames of the subprotocol `galoo.calls.1`. A message has one or more of them. Integers are big-endian.
 *
 * - Call: `u32` id, `u16` head length, `u32` body length, head, body.
 * - Reply: `u32` id, `u16` status, `u16` head length, `u32` body length, head, body.
 */
export const SUBPROTOCOL = "galoo.calls.1";
/** The node closes the stream after a larger message. */
export const MESSAGE_BYTES_MAX = 256 << 10;
/** The limit of the head's length field. */
export const HEAD_BYTES_MAX = 0xffff;
const CALL_PREFIX_BYTES = 10;
const REPLY_PREFIX_BYTES = 12;
/** A call, as it is sent. */
export class CallFrame {
    id;
    /** The size of the whole frame. */
    bytes;
    #headBytes;
    #text;
    /** `head` must be ASCII. */
    constructor(id, head, body) {
        this.id = id;
        this.#headBytes = head.length;
        this.#text = head + body;
        this.bytes = CALL_PREFIX_BYTES + Buffer.byteLength(this.#text);
    }
    /** Writes the frame at `offset`, and returns its end. */
    write(message, offset) {
        message.writeUInt32BE(this.id, offset);
        message.writeUInt16BE(this.#headBytes, offset + 4);
        message.writeUInt32BE(this.bytes - CALL_PREFIX_BYTES - this.#headBytes, offset + 6);
        message.write(this.#text, offset + CALL_PREFIX_BYTES);
        return offset + this.bytes;
    }
}
/** A reply, which the transport reads like an HTTP response. */
export class ReplyFrame {
    id;
    status;
    /** The offset of the next frame in the message. */
    end;
    #head;
    #body;
    /** Decodes the frame at `offset`. Throws a `RangeError` if it is truncated. */
    constructor(message, offset) {
        this.id = message.readUInt32BE(offset);
        this.status = message.readUInt16BE(offset + 4);
        const headStart = offset + REPLY_PREFIX_BYTES;
        const bodyStart = headStart + message.readUInt16BE(offset + 6);
        this.end = bodyStart + message.readUInt32BE(offset + 8);
        if (this.end > message.length)
            throw new RangeError("a reply is truncated");
        this.#head = bodyStart === headStart ? "" : message.toString("latin1", headStart, bodyStart);
        this.#body = message.toString("utf8", bodyStart, this.end);
    }
    get ok() {
        return this.status >= 200 && this.status < 300;
    }
    get headers() {
        return this;
    }
    /** Returns the value of a header. */
    get(name) {
        if (this.#head === "")
            return null;
        const prefix = `${name.toLowerCase()}:`;
        const line = this.#head.split("\n").find((candidate) => candidate.startsWith(prefix));
        return line === undefined ? null : line.slice(prefix.length).trim();
    }
    text() {
        return Promise.resolve(this.#body);
    }
}
