/** Aliases, which merge the events of two ids. */
import { stringifyJson } from "./json.js";
import { checkOptions } from "./options.js";
import { IDEMPOTENT, pathSegment } from "./transport.js";
/** Implements `Game.alias`. */
export async function alias(transport, fromId, toId, options) {
    checkOptions(options);
    const path = `players/${pathSegment("player", fromId)}/alias`;
    const request = { path, body: stringifyJson({ to: toId }), write: IDEMPOTENT };
    return transport.json(request, options, ({ player_id: playerId, created, pending }) => {
        if (playerId === undefined)
            throw new TypeError("the response names no player");
        return { playerId, created, pending };
    });
}
