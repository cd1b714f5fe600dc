/**
 * One open call stream, which matches replies to calls by their ids. It never repeats a call.
 *
 * A call is queued or written. Only a written call may have been applied, so a queued one fails with `NotSent`. The
 * socket never keeps the process alive. The timer of each attempt does that while a caller waits.
 */
// Test suites replace the global timers.
import { clearInterval, setImmediate, setInterval } from "node:timers";
import { NotSent } from "../http.js";
import { CallFrame, MESSAGE_BYTES_MAX, ReplyFrame } from "./frames.js";
/** The node reads no further message at this number of unanswered calls, so further ones stay in the queue. */
export const WRITTEN_CALLS_MAX = 256;
/** Further calls use plain HTTP. */
export const QUEUED_CALLS_MAX = 16_384;
/** A stream on which no call has started or ended for this time is closed. */
export const IDLE_MS_MAX = 30_000;
const IDLE_CHECK_MS = 1_000;
/** A cancellation counts like a timeout once a written call has waited this long without any reply on the stream. */
export const SILENCE_MS_MAX = 5_000;
/** One attempt of a request. */
class Call {
    frame;
    response;
    /** The number of messages that the stream had received when the call started. */
    messagesBefore;
    writtenAtMs = 0;
    /** False once the call has a reply, has failed or was aborted. */
    isAwaited = true;
    resolve;
    reject;
    #stream;
    constructor(stream, frame, messagesBefore) {
        this.#stream = stream;
        this.frame = frame;
        this.messagesBefore = messagesBefore;
        this.response = new Promise((resolve, reject) => {
            this.resolve = resolve;
            this.reject = reject;
        });
    }
    abort(hasTimedOut = false) {
        if (this.isAwaited)
            this.#stream.abandon(this, hasTimedOut);
    }
}
/** The calls on one WebSocket. */
export class CallStream {
    #socket;
    #onRetired;
    #idleCheck;
    /** Oldest first. */
    #queued = new Set();
    /** By id, oldest first. An aborted call stays until its reply arrives, because the node still counts it. */
    #written = new Map();
    #awaitedCalls = 0;
    #nextId = 0;
    #messagesReceived = 0;
    #receivedAtMs = 0;
    #activeAtMs = performance.now();
    #isFlushScheduled = false;
    /** The stream takes no further calls, and closes when no caller waits for it. */
    #isRetired = false;
    /** Calls `onRetired` once, when the stream stops taking calls. `hasWorked` means that it has replied or was idle. */
    constructor(socket, onRetired) {
        this.#socket = socket;
        this.#onRetired = onRetired;
        this.#idleCheck = setInterval(() => this.#closeIfIdle(), IDLE_CHECK_MS).unref();
        socket.on("message", (message, isBinary) => this.#receive(message, isBinary));
        socket.on("error", (cause) => this.#fail(cause));
        socket.on("close", () => this.#fail(new Error("the call stream was closed")));
    }
    /** Queues a call. Returns undefined if the stream cannot take it. */
    start(head, body) {
        // The timer is late in a process that was suspended, whose connections may be gone.
        if (this.#awaitedCalls === 0)
            this.#closeIfIdle();
        if (this.#socket.readyState !== this.#socket.OPEN)
            this.#retire();
        if (this.#isRetired || this.#queued.size === QUEUED_CALLS_MAX)
            return undefined;
        do
            this.#nextId = (this.#nextId + 1) & 0x3fff_ffff;
        while (this.#written.has(this.#nextId));
        const call = new Call(this, new CallFrame(this.#nextId, head, body), this.#messagesReceived);
        this.#queued.add(call);
        this.#awaitedCalls++;
        this.#scheduleFlush();
        return call;
    }
    /** Ends a call whose caller no longer waits. */
    abandon(call, hasTimedOut) {
        const nowMs = performance.now();
        const error = new DOMException("This operation was aborted", "AbortError");
        this.#activeAtMs = nowMs;
        this.#reject(call, this.#queued.delete(call) ? new NotSent(error) : error);
        // Callers that always cancel before their attempts time out must not keep a dead stream.
        const [oldest] = this.#written.values();
        const silenceMs = oldest ? nowMs - Math.max(oldest.writtenAtMs, this.#receivedAtMs) : 0;
        const isSilent = hasTimedOut && call.messagesBefore === this.#messagesReceived;
        // The stream may only be slow, so the other written calls can still get their replies.
        if (isSilent || silenceMs >= SILENCE_MS_MAX)
            this.#retire();
        this.#closeIfDrained();
    }
    /** An immediate runs after all I/O callbacks of this turn of the event loop, so their calls share a message. */
    #scheduleFlush() {
        if (this.#isFlushScheduled)
            return;
        this.#isFlushScheduled = true;
        setImmediate(this.#flush);
    }
    #flush = () => {
        this.#isFlushScheduled = false;
        if (this.#socket.readyState !== this.#socket.OPEN)
            this.#retire();
        const nowMs = performance.now();
        let frames = [];
        let bytes = 0;
        for (const call of this.#queued) {
            if (this.#written.size === WRITTEN_CALLS_MAX)
                break;
            const { frame } = call;
            if (bytes + frame.bytes > MESSAGE_BYTES_MAX) {
                this.#send(frames, bytes);
                frames = [];
                bytes = 0;
            }
            frames.push(frame);
            bytes += frame.bytes;
            call.writtenAtMs = nowMs;
            this.#queued.delete(call);
            this.#written.set(frame.id, call);
        }
        if (bytes > 0)
            this.#send(frames, bytes);
    };
    #send(frames, bytes) {
        const message = Buffer.allocUnsafe(bytes);
        let offset = 0;
        for (const frame of frames)
            offset = frame.write(message, offset);
        this.#socket.send(message);
    }
    #receive(message, isBinary) {
        try {
            if (!isBinary || message.length === 0)
                throw new RangeError("a message has no reply");
            for (let offset = 0; offset < message.length;) {
                const reply = new ReplyFrame(message, offset);
                offset = reply.end;
                this.#deliver(reply);
            }
        }
        catch (cause) {
            this.#fail(new Error("the call stream received a malformed message", { cause }));
            return;
        }
        this.#messagesReceived++;
        this.#activeAtMs = this.#receivedAtMs = performance.now();
        if (this.#queued.size > 0)
            this.#scheduleFlush();
        this.#closeIfDrained();
    }
    #deliver(reply) {
        const call = this.#written.get(reply.id);
        if (!call)
            throw new RangeError(`no unanswered call has the id ${reply.id}`);
        this.#written.delete(reply.id);
        if (!call.isAwaited)
            return;
        call.isAwaited = false;
        this.#awaitedCalls--;
        call.resolve(reply);
    }
    #reject(call, error) {
        if (!call.isAwaited)
            return;
        call.isAwaited = false;
        this.#awaitedCalls--;
        call.reject(error);
    }
    #fail(error) {
        for (const call of this.#written.values())
            this.#reject(call, error);
        this.#written.clear();
        this.#retire();
        this.#closeIfDrained();
    }
    #closeIfIdle() {
        if (this.#awaitedCalls === 0 && performance.now() - this.#activeAtMs >= IDLE_MS_MAX)
            this.#retire(true);
    }
    #retire(hasWorked = this.#messagesReceived > 0) {
        if (this.#isRetired)
            return;
        this.#isRetired = true;
        clearInterval(this.#idleCheck);
        const error = new NotSent(new Error("the call stream ended before the call was sent"));
        for (const call of this.#queued)
            this.#reject(call, error);
        this.#queued.clear();
        this.#onRetired(hasWorked);
        this.#closeIfDrained();
    }
    /** A closing handshake would wait for a node that may be gone. */
    #closeIfDrained() {
        if (this.#isRetired && this.#awaitedCalls === 0)
            this.#socket.terminate();
    }
}
