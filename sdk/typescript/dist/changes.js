/** The changes of player state: tracking a family, and watching it. */
import { invalid, positive } from "./errors.js";
import { filter, Follower } from "./follower.js";
import { checkOptions } from "./options.js";
import { runIdempotent, sqlString } from "./sql.js";
import { decodeValue } from "./values.js";
/** State changes in batches, for `for await`. Leaving the loop closes the watch. */
export class Watch extends Follower {
}
const STARTS = ["now", "snapshot", "start"];
function decodeChange(wire) {
    const { kind, player_id: playerId, family, qualifier, version, seq } = wire;
    if (kind === "erasure")
        return { kind, playerId, version, seq };
    const oldValue = wire.old_value === undefined ? undefined : decodeValue(wire.old_value);
    const newValue = wire.new_value === undefined ? undefined : decodeValue(wire.new_value);
    const expiresMs = wire.expires_ms ?? undefined;
    return { kind, playerId, family, qualifier, oldValue, newValue, expiresMs, version, seq };
}
/** Implements `Game.watch`. */
export async function watch(transport, options) {
    checkOptions(options, "from", "cursor", "idleTimeoutMs", "playerIds", "families");
    const { from = "now", playerIds, families } = options;
    // With a cursor, the server never sees this option.
    if (!STARTS.includes(from))
        throw invalid(`from is ${JSON.stringify(from)}; expected ${STARTS.join(", ")}`);
    let caughtUp = false;
    const feed = {
        path: "changes",
        filters: [...filter("player_id", "playerIds", playerIds), ...filter("family", "families", families)],
        from,
        events: ["changes"],
        decode({ data }, cursor) {
            const wire = transport.parse(data);
            // The server's flag refers to one connection, and the caller's to the whole watch.
            caughtUp ||= wire.caught_up;
            return { changes: wire.changes.map(decodeChange), cursor, caughtUp };
        },
    };
    return new Watch(transport, feed, options).open();
}
/** Implements `Game.trackChanges`. */
export async function trackChanges(transport, family, options) {
    checkOptions(options, "retentionMs");
    const { retentionMs } = options;
    const retention = retentionMs === undefined ? "" : ` FOR '${positive("retentionMs", retentionMs, Number.MAX_SAFE_INTEGER)}ms'`;
    await runIdempotent(transport, `ALTER FAMILY ${sqlString("family", family)} TRACK CHANGES${retention}`, [], options);
}
/** Implements `Game.untrackChanges`. */
export async function untrackChanges(transport, family, options) {
    checkOptions(options);
    await runIdempotent(transport, `ALTER FAMILY ${sqlString("family", family)} UNTRACK CHANGES`, [], options);
}
