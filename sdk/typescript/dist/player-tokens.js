/** Issues and revokes player tokens. A game client uses one as its API key, which needs no further code. */
import { drop } from "./declarations.js";
import { stringifyJson } from "./json.js";
import { checkOptions } from "./options.js";
import { pathSegment } from "./transport.js";
function pathOf(playerId) {
    return `players/${pathSegment("player", playerId)}/tokens`;
}
/** Implements `Game.issueToken`. The server does not store a token, so the request is repeated like a read. */
export async function issueToken(transport, playerId, options) {
    checkOptions(options, "readFamilies", "writeFamilies", "anonymousId", "ttlMs", "operationsPerSecond");
    const body = stringifyJson({
        read_families: options.readFamilies,
        write_families: options.writeFamilies,
        anonymous_id: options.anonymousId,
        ttl_ms: options.ttlMs,
        operations_per_second: options.operationsPerSecond,
    });
    return transport.json({ path: pathOf(playerId), body }, options, (wire) => ({
        token: wire.token,
        expiresMs: wire.expires_ms,
        anonymousId: wire.anonymous_id ?? undefined,
    }));
}
/** Implements `Game.revokeTokens`. */
export async function revokeTokens(transport, playerId, options) {
    await drop(transport, pathOf(playerId), () => undefined, options);
}
