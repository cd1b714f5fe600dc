/** The subscription to a game's events. */
import { decodeEvent } from "./events.js";
import { filter, Follower } from "./follower.js";
import { checkOptions } from "./options.js";
/** The game's events in batches, for `for await`. Leaving the loop closes the subscription. */
export class Subscription extends Follower {
    // The compatibility check compares types by name, so the released signature is repeated here.
    [Symbol.asyncIterator]() {
        return super[Symbol.asyncIterator]();
    }
}
/** Implements `Game.subscribe`. */
export async function subscribe(transport, options) {
    checkOptions(options, "from", "cursor", "idleTimeoutMs", "playerIds", "eventTypes");
    const { from, playerIds, eventTypes } = options;
    const feed = {
        path: "events/stream",
        filters: [...filter("player_id", "playerIds", playerIds), ...filter("type", "eventTypes", eventTypes)],
        from: from ?? "now",
        events: ["position", "events"],
        decode({ event, data }, cursor) {
            const wire = event === "events" ? transport.parse(data).events : [];
            return wire.length > 0 ? { events: wire.map(decodeEvent), cursor } : undefined;
        },
    };
    return new Subscription(transport, feed, options).open();
}
