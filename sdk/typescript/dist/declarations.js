/**
 * The steps that all declared objects share: a change, a list, a drop and the wait for a build.
 *
 * Every change is idempotent, so it is repeated after any transient failure, and a backend can make it at every start.
 */
import { GalooError } from "./errors.js";
import { checkOptions } from "./options.js";
import { Backoff, sleep } from "./retry.js";
import { IDEMPOTENT } from "./transport.js";
/** Declares an object, and by default waits until it is ready. */
export async function declare(transport, { name, request, decode, poll, checkProgress }, options) {
    checkOptions(options, "wait");
    const { wait = true, ...limits } = options;
    const deadlineMs = transport.deadlineMs(limits);
    const deadline = performance.now() + deadlineMs;
    let status = await transport.json({ ...request, method: "PUT", write: IDEMPOTENT }, limits, decode);
    // Repeating the declaration instead of polling the list would undo a concurrent drop.
    const backoff = new Backoff(20, 1_000);
    while (wait && !status.ready) {
        checkProgress?.(status);
        if (performance.now() >= deadline) {
            const message = `"${name}" is declared, but still being built after ${deadlineMs} ms; repeat the call`;
            throw new GalooError("unavailable", message, { retryable: true });
        }
        await sleep(backoff.nextMs(), limits.signal);
        const listed = await poll(limits);
        if (!listed)
            throw new GalooError("not_found", `"${name}" was dropped while it was being built`);
        status = listed;
    }
    return status;
}
/** Reads the list at `path`, whose response has the items in `member`. */
export async function list(transport, path, member, decode, options) {
    checkOptions(options);
    return transport.json({ path }, options, (wire) => {
        const items = wire[member];
        if (!items)
            throw new TypeError(`the response has no ${member}`);
        return items.map(decode);
    });
}
/** Sends the `DELETE` of `path`, and converts its response. */
export async function drop(transport, path, decode, options) {
    checkOptions(options);
    return transport.json({ path, method: "DELETE", write: IDEMPOTENT }, options, decode);
}
/** Drops an item of the list at `listPath`, whose route reports a missing one as an error. Returns if it existed. */
export async function dropListed(transport, listPath, segment, options) {
    try {
        return await drop(transport, `${listPath}/${segment}`, () => true, options);
    }
    catch (error) {
        if (!(error instanceof GalooError) || error.code !== "not_found")
            throw error;
    }
    // An unknown game and an older server give the same error, and also fail this request.
    return transport.json({ path: listPath }, options, () => false);
}
