/** Indexes on event properties, which scans and SQL use without naming them. */
import { declare, drop, list } from "./declarations.js";
import { pathSegment } from "./transport.js";
function decodeStatus(wire) {
    const { property, ready, segments, segments_indexed: segmentsIndexed, bytes } = wire;
    return { property, ready, segments, segmentsIndexed, bytes };
}
function pathOf(property) {
    return `properties/${pathSegment("property", property)}/index`;
}
/** Implements `Game.declarePropertyIndex`. */
export async function declarePropertyIndex(transport, property, options) {
    const declaration = {
        name: property,
        request: { path: pathOf(property) },
        decode: ({ index }) => decodeStatus(index),
        poll: async (limits) => (await propertyIndexes(transport, limits)).find((index) => index.property === property),
    };
    return declare(transport, declaration, options);
}
/** Implements `Game.propertyIndexes`. */
export function propertyIndexes(transport, options) {
    return list(transport, "properties/indexes", "indexes", decodeStatus, options);
}
/** Implements `Game.dropPropertyIndex`. */
export async function dropPropertyIndex(transport, property, options) {
    return drop(transport, pathOf(property), (wire) => wire.changed, options);
}
