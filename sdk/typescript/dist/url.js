/** The addresses of nodes. */
import { invalid } from "./errors.js";
/** Normalizes an address. Errors do not quote it, because it may contain a password. */
export function baseUrl(address, index) {
    const error = invalid(`address ${index} must be like http://host:7480, without credentials, query or fragment`);
    let url;
    try {
        url = new URL(address.includes("://") ? address : `http://${address}`);
    }
    catch {
        throw error;
    }
    if (!/^https?:$/.test(url.protocol) || url.username || url.password || url.search || url.hash)
        throw error;
    return url.origin + url.pathname.replace(/\/$/, "");
}
