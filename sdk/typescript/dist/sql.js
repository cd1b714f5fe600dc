/** SQL statements. They have no idempotency key, so only queries are repeated after an ambiguous failure. */
import { invalid } from "./errors.js";
import { stringifyJson } from "./json.js";
import { checkList } from "./options.js";
import { IDEMPOTENT } from "./transport.js";
import { decodeValue, encodeValue } from "./values.js";
const QUERY_START = /^[\s(]*(select|with|values|table|show|explain)\b/i;
const WRITE_HINT = /\b(insert|update|delete|merge|into|create)\b|;\s*\S/i;
/** Implements `Game.sql`. */
export async function sql(transport, query, parameters, options) {
    const body = stringifyJson({ query, parameters: parameters.map(encode), max_staleness_ms: options.maxStalenessMs });
    // Errs towards "write", which only forgoes some retries.
    const isQuery = QUERY_START.test(query) && !WRITE_HINT.test(query);
    const request = isQuery ? { path: "sql", body } : { path: "sql", body, write: { key: undefined } };
    return transport.json(request, options, ({ columns, rows }) => {
        // A JSON document is embedded as it is, even if it looks like a wrapper.
        const isJson = columns.map((column) => column.type.startsWith("json"));
        return { columns, rows: rows.map((row) => row.map((value, index) => (isJson[index] ? value : decode(value)))) };
    });
}
/** Runs a statement that is safe to repeat, so that it is retried after an ambiguous failure too. */
export async function runIdempotent(transport, statement, parameters, options) {
    checkList("the parameters", parameters);
    const body = stringifyJson({ query: statement, parameters: parameters.map(encode) });
    await transport.json({ path: "sql", body, write: IDEMPOTENT }, options, () => undefined);
}
/** Quotes a name or an option, which SQL does not accept as a parameter. */
export function sqlString(role, text) {
    if (typeof text !== "string")
        throw invalid(`the ${role} must be a string`);
    return `'${text.replaceAll("'", "''")}'`;
}
function encode(parameter) {
    if (!(parameter instanceof Date))
        return encodeValue(parameter);
    if (Number.isNaN(parameter.getTime()))
        throw invalid("a parameter is an invalid Date");
    return encodeValue(parameter.toISOString());
}
function decode(wire) {
    return Array.isArray(wire) ? wire.map(decode) : decodeValue(wire);
}
