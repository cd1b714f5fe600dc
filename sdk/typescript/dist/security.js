/** Credentials and TLS failures. No error message contains a secret. */
import { invalid } from "./errors.js";
import { toBase64 } from "./values.js";
/** Returns the `Authorization` headers for SQL and for all other requests to the base URLs. */
export function authorizations(urls, { apiKey, user, sqlUser, allowPlaintextCredentials }) {
    if (apiKey !== undefined && user !== undefined)
        throw invalid("give either apiKey or user");
    // Checked here, because fetch would quote an invalid header value in its error.
    if (apiKey !== undefined && !/^[!-~]+$/.test(apiKey))
        throw invalid("apiKey must be visible ASCII characters");
    const other = apiKey ? `Bearer ${apiKey}` : user && basic(user);
    const sql = sqlUser ? basic(sqlUser) : other;
    const exposed = urls.map((url) => new URL(url)).find(isExposed);
    if (sql !== undefined && exposed && allowPlaintextCredentials !== true) {
        const fix = "use https://, or set allowPlaintextCredentials";
        throw invalid(`credentials are not sent to ${exposed.hostname} without TLS; ${fix}`);
    }
    return { sql, other };
}
function basic({ name, password }) {
    if (name.includes(":"))
        throw invalid("a user whose name contains a colon cannot log in over HTTP");
    return `Basic ${toBase64(new TextEncoder().encode(`${name}:${password}`))}`;
}
function isExposed({ protocol, hostname }) {
    return protocol !== "https:" && !/^(localhost|127(\.\d+){3}|\[::1\])$/.test(hostname);
}
/** Returns advice if Node's error code means that the TLS settings prevented a connection. Browsers have no codes. */
export function tlsHint(code) {
    if (typeof code !== "string")
        return undefined;
    if (/CERT|^UNABLE_TO_VERIFY/.test(code))
        return "check the CA, and that the node's certificate names this host";
    if (code === "ERR_SSL_WRONG_VERSION_NUMBER")
        return "a node without --certs-dir accepts only http://";
    return undefined;
}
