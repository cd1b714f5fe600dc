/** Kinds of entities: rows such as guilds or auctions, which are not counted as players. */
import { drop, list } from "./declarations.js";
import { stringifyJson } from "./json.js";
import { checkOptions } from "./options.js";
import { IDEMPOTENT, pathSegment } from "./transport.js";
function decodeKind({ name, prefix }) {
    return { name, prefix };
}
/** Implements `Game.declareEntityKind`. */
export async function declareEntityKind(transport, name, options) {
    checkOptions(options, "prefix");
    const body = stringifyJson({ name, prefix: options.prefix });
    return transport.json({ path: "entity-kinds", body, write: IDEMPOTENT }, options, decodeKind);
}
/** Implements `Game.entityKinds`. */
export function entityKinds(transport, options) {
    return list(transport, "entity-kinds", "kinds", decodeKind, options);
}
/** Implements `Game.dropEntityKind`. */
export async function dropEntityKind(transport, name, options) {
    const path = `entity-kinds/${pathSegment("entity kind", name)}`;
    return drop(transport, path, (wire) => wire.dropped, options);
}
