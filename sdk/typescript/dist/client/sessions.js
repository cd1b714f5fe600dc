/** The sessions of one tab, which give the game's events their ids, times and automatic properties. */
import { randomKey } from "../retry.js";
import { byteLength } from "./options.js";
/** The default `session_gap` of the game metrics. */
const SESSION_GAP_MS = 30 * 60_000;
/** The time between the events that bridge a longer gap in a session. */
const IDLE_STEP_MS = 25 * 60_000;
/** A game that runs this long without an event has been abandoned. */
const IDLE_MS_MAX = 120 * 60_000;
/** The bounds of the time for which a session's start is held. */
const HOLD_MS_MIN = 1000;
const HOLD_MS_MAX = 10_000;
export class Sessions {
    /** While the page is hidden, only events keep a session open. */
    isPaused = false;
    /** A session's start has been released, and no delivery has been started for it. */
    isDeliveryDue = false;
    #settings;
    #queue;
    #clock;
    #session;
    /** The latest event of this run. */
    #previous;
    constructor(settings, queue, clock) {
        this.#settings = settings;
        this.#queue = queue;
        this.#clock = clock;
    }
    /** Whether a session's `login` waits in memory, because a player may log in next. */
    get isStartHeld() {
        return this.#session?.events === 0 && this.#queue.identity.anonymousId !== undefined;
    }
    /** Starts a session if none is open. */
    start() {
        const { anonymousId } = this.#queue.identity;
        if (anonymousId === undefined || this.#current())
            return;
        // The device may have slept since the previous session started.
        this.releaseStart();
        const nowMs = this.#clock.now();
        const deadlineMs = performance.now() + Math.min(Math.max(this.#settings.sendIntervalMs, HOLD_MS_MIN), HOLD_MS_MAX);
        this.#session = { id: randomKey(), anonymousId, events: 0, eventMs: nowMs, runningMs: nowMs, deadlineMs };
    }
    /** Buffers a held `login` for the current id. */
    releaseStart() {
        const session = this.#session;
        if (session?.events !== 0)
            return;
        const { anonymousId } = this.#queue.identity;
        session.anonymousId = anonymousId ?? session.anonymousId;
        if (anonymousId === undefined || !this.#add(session, "login", session.eventMs))
            this.#session = undefined;
        this.isDeliveryDue = true;
    }
    /** Notes that the game is running, which keeps a session open. The client calls it every second. */
    tick() {
        const session = this.#current();
        if (session && !this.isPaused)
            session.runningMs = this.#clock.now();
        if (this.#session && performance.now() >= this.#session.deadlineMs)
            this.releaseStart();
    }
    /** Buffers an event if a session is open. `members` is the JSON of `properties` without its braces. */
    record(eventType, properties = {}, members = "") {
        this.releaseStart();
        const session = this.#current();
        if (!session)
            return false;
        // The game metrics would end the session at this gap, unless a logout follows, which a page rarely records.
        const nowMs = this.#clock.now();
        while (nowMs - session.eventMs >= SESSION_GAP_MS && !this.#queue.isFull) {
            this.#add(session, "pause", session.eventMs + IDLE_STEP_MS, {}, '"idle":true');
        }
        session.runningMs = nowMs;
        return this.#add(session, eventType, nowMs, properties, members);
    }
    end() {
        this.record("logout");
        this.discard();
    }
    /** Ends the session without an event. */
    discard() {
        this.#session = undefined;
    }
    /** Returns the session unless it has ended or expired. */
    #current() {
        const session = this.#session;
        if (!session || (!this.isStartHeld && session.anonymousId !== this.#queue.identity.anonymousId))
            return undefined;
        const nowMs = this.#clock.now();
        return nowMs - session.runningMs < SESSION_GAP_MS && nowMs - session.eventMs < IDLE_MS_MAX ? session : undefined;
    }
    #add(session, eventType, atMs, properties = {}, members = "") {
        const playerId = this.#queue.identity.playerId ?? session.anonymousId;
        // A merge gives the anonymous id's events new sequence numbers, so only their times keep them before the player's.
        const earliestMs = this.#previous ? this.#previous.timeMs + Number(this.#previous.playerId !== playerId) : 0;
        const timeMs = Math.max(atMs, earliestMs);
        const automatic = Object.entries({ session_id: session.id, ...this.#settings.context })
            .filter(([name]) => !Object.hasOwn(properties, name) || properties[name] === undefined)
            .map(([name, value]) => `"${name}":${JSON.stringify(value)}`);
        const id = `${session.id}-${++session.events}`;
        const head = JSON.stringify({ player_id: playerId, event_type: eventType, event_time_ms: timeMs, event_id: id });
        const line = `${head.slice(0, -1)},"properties":{${[members, ...automatic].filter(Boolean).join(",")}}}\n`;
        if (!this.#queue.addEvent({ kind: "event", playerId, timeMs, line, bytes: byteLength(line) }))
            return false;
        this.#previous = { playerId, timeMs };
        session.eventMs = timeMs;
        return true;
    }
}
