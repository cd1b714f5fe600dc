/** Declares, lists and drops leaderboards. */
import { declare, dropListed, list } from "./declarations.js";
import { stringifyJson } from "./json.js";
import { checkFields } from "./options.js";
import { pathSegment } from "./transport.js";
const WIRE_NAMES = {
    family: "family",
    qualifier: "qualifier",
    mode: "mode",
    order: "order",
    period: "period",
    seasonStartMs: "season_start_ms",
    seasonLengthMs: "season_length_ms",
    periodsRetained: "periods_retained",
    partitionFamily: "partition_family",
    partitionQualifier: "partition_qualifier",
    partitionByQualifier: "partition_by_qualifier",
    metadataFamily: "metadata_family",
    metadataQualifier: "metadata_qualifier",
    endEvents: "end_events",
};
function fields() {
    return Object.keys(WIRE_NAMES);
}
function decodeStatus(wire) {
    const used = fields().filter((field) => (wire[WIRE_NAMES[field]] ?? null) !== null);
    const definition = Object.fromEntries(used.map((field) => [field, wire[WIRE_NAMES[field]]]));
    return { name: wire.name, family: wire.family, ...definition, ready: wire.ready };
}
/** Implements `Game.declareLeaderboard`. */
export async function declareLeaderboard(transport, name, definition, options) {
    checkFields("the definition", definition, fields());
    const body = stringifyJson(Object.fromEntries(fields().map((field) => [WIRE_NAMES[field], definition[field]])));
    const declaration = {
        name,
        request: { path: `leaderboards/${pathSegment("leaderboard", name)}`, body },
        decode: decodeStatus,
        poll: async (limits) => (await leaderboards(transport, limits)).find((board) => board.name === name),
    };
    return declare(transport, declaration, options);
}
/** Implements `Game.leaderboards`. */
export function leaderboards(transport, options) {
    return list(transport, "leaderboards", "leaderboards", decodeStatus, options);
}
/** Implements `Game.dropLeaderboard`. */
export async function dropLeaderboard(transport, name, options) {
    return dropListed(transport, "leaderboards", pathSegment("leaderboard", name), options);
}
