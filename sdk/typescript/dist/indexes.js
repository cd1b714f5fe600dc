/** Indexes on state: their declarations and queries. */
import { declare, dropListed, list } from "./declarations.js";
import { GalooError, invalid } from "./errors.js";
import { stringifyJson } from "./json.js";
import { checkFields, checkList, checkOptions } from "./options.js";
import { decodeCell, Row } from "./players.js";
import { pathSegment } from "./transport.js";
import { encodeValue } from "./values.js";
/** A row that an index has found, with its indexed cells and those of the requested families. */
export class IndexEntry extends Row {
    qualifier;
    /** @internal */
    constructor(wire) {
        super(wire.player_id, wire.cells.map(decodeCell));
        this.qualifier = wire.qualifier ?? undefined;
    }
}
const FIND_OPTIONS = ["families", "maxStalenessMs"];
/** An index on state. Get one with `Game.index`. */
export class Index {
    #transport;
    #name;
    #path;
    /** @internal */
    constructor(transport, name) {
        this.#transport = transport;
        this.#name = name;
        this.#path = `indexes/${pathSegment("index", name)}/query`;
    }
    /** Returns the entry whose leading columns have these values. Throws `failed_precondition` if several do. */
    async find(values, options = {}) {
        checkOptions(options, ...FIND_OPTIONS);
        const { entries, cursor } = await this.query(values, { ...options, limit: 1 });
        if (cursor === undefined)
            return entries[0];
        throw new GalooError("failed_precondition", `several entries of index "${this.#name}" match; use query`);
    }
    /** Returns a page of the entries whose leading columns have these values, in the order of the index. */
    async query(values = [], options = {}) {
        checkOptions(options, ...FIND_OPTIONS, "gt", "gte", "lt", "lte", "prefix", "descending", "limit", "cursor");
        checkList("the values", values);
        const { prefix, descending, limit, cursor, families } = options;
        const body = stringifyJson({
            equals: values.map(encodeValue),
            gt: encodeBound(options.gt),
            gte: encodeBound(options.gte),
            lt: encodeBound(options.lt),
            lte: encodeBound(options.lte),
            prefix,
            descending,
            limit,
            cursor,
            families,
            max_staleness_ms: options.maxStalenessMs,
        });
        const request = { path: this.#path, body, isPoint: true };
        return this.#transport.json(request, options, (wire) => ({
            entries: wire.entries.map((entry) => new IndexEntry(entry)),
            cursor: wire.cursor ?? undefined,
        }));
    }
}
function encodeBound(bound) {
    // In a request, null could mean no bound, which would return entries that the caller meant to exclude.
    if (bound === null)
        throw invalid("a bound must not be null; omit it to leave the range open");
    return bound === undefined ? undefined : encodeValue(bound);
}
function decodeStatus(wire) {
    return {
        name: wire.name,
        columns: wire.columns.map(({ family, qualifier, path }) => ({ family, qualifier: qualifier ?? undefined, path })),
        unique: wire.unique,
        ignoreCase: wire.ignore_case,
        idPrefix: wire.id_prefix ?? undefined,
        ready: wire.ready,
        duplicates: wire.duplicates.map((equal) => equal.map(({ player_id: playerId, qualifier }) => ({ playerId, qualifier: qualifier ?? undefined }))),
    };
}
function checkNoDuplicates({ name, duplicates: [equal] }) {
    if (!equal)
        return;
    const rows = equal.map(({ playerId }) => JSON.stringify(playerId)).join(" and ");
    const message = `unique index "${name}" is not ready, because ${rows} have the same value; change one of them`;
    throw new GalooError("failed_precondition", message);
}
/** Implements `Game.declareIndex`. */
export async function declareIndex(transport, name, definition, options) {
    checkFields("the definition", definition, ["columns", "unique", "ignoreCase", "idPrefix"]);
    const { columns, unique, ignoreCase, idPrefix } = definition;
    checkList("columns", columns);
    for (const column of columns)
        checkFields("a column", column, ["family", "qualifier", "path"]);
    const body = stringifyJson({ columns, unique, ignore_case: ignoreCase, id_prefix: idPrefix });
    const declaration = {
        name,
        request: { path: `indexes/${pathSegment("index", name)}`, body },
        decode: decodeStatus,
        poll: async (limits) => (await indexes(transport, limits)).find((index) => index.name === name),
        checkProgress: checkNoDuplicates,
    };
    return declare(transport, declaration, options);
}
/** Implements `Game.indexes`. */
export function indexes(transport, options) {
    return list(transport, "indexes", "indexes", decodeStatus, options);
}
/** Implements `Game.dropIndex`. */
export async function dropIndex(transport, name, options) {
    return dropListed(transport, "indexes", pathSegment("index", name), options);
}
