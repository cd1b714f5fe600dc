/**
 * Bulk jobs, which are SQL statements.
 *
 * A job's name runs once, so unlike a plain `UPDATE`, each of these statements is safe to repeat.
 */
import { GalooError, positive } from "./errors.js";
import { checkOptions } from "./options.js";
import { Backoff, sleep } from "./retry.js";
import { runIdempotent, sql, sqlString } from "./sql.js";
import { encodeExemptions, EXEMPTIONS } from "./transactions.js";
import { limitsOf } from "./transport.js";
/** A job has rejected rows, was cancelled or has failed. The rows that it changed stay changed. */
export class JobFailed extends GalooError {
    name = "JobFailed";
    status;
    constructor(status) {
        const { name, state, dryRun, selected, changed, rejected, error } = status;
        const counts = `it ${dryRun ? "would have changed" : "changed"} ${changed} of ${selected} rows`;
        const reason = error === undefined ? "" : `: ${error}`;
        super("failed_precondition", `job "${name}" is ${state}${reason}; ${counts} and rejected ${rejected}`);
        this.status = status;
    }
}
const SELECT_JOBS = "SELECT name, state, dry_run, error, selected, changed, unchanged, skipped, rejected, erased, remaining " +
    "FROM galoo.jobs";
const SELECT_REJECTIONS = "SELECT player_id, family, qualifier, reason FROM galoo.job_rejections WHERE job = $1";
const UNFINISHED = ["selecting", "running", "paused"];
function decodeStatus(row) {
    const [name, state, dryRun, error, ...counts] = row;
    const [selected, changed, unchanged, skipped, rejected, erased, remaining] = counts;
    const progress = { selected, changed, unchanged, skipped, rejected, erased, remaining };
    return { name, state, dryRun, ...progress, error: error ?? undefined };
}
/** A job of the game. Get one with `Game.startJob` or `Game.job`. */
export class Job {
    name;
    #transport;
    /** @internal */
    constructor(transport, name) {
        this.#transport = transport;
        this.name = name;
    }
    /** Returns the job's progress. Throws `not_found` if no job has this name. */
    async status(options = {}) {
        checkOptions(options);
        const [row] = (await sql(this.#transport, `${SELECT_JOBS} WHERE name = $1`, [this.name], options)).rows;
        if (!row)
            throw new GalooError("not_found", `job "${this.name}" does not exist`);
        return decodeStatus(row);
    }
    /** Waits until the job has ended. Throws `JobFailed` unless it has completed without rejecting a row. */
    async wait(options = {}) {
        checkOptions(options, "timeoutMs");
        const timeoutMs = options.timeoutMs === undefined ? Infinity : positive("timeoutMs", options.timeoutMs);
        const deadline = performance.now() + timeoutMs;
        const backoff = new Backoff(20, 1_000);
        // Polls, because `WAIT FOR JOB` can be silent for longer than any attempt may take.
        for (;;) {
            const status = await this.status(limitsOf(options));
            if (status.state === "completed" && status.rejected === 0)
                return status;
            if (!UNFINISHED.includes(status.state))
                throw new JobFailed(status);
            if (performance.now() >= deadline) {
                const progress = `is still ${status.state} after ${timeoutMs} ms, with ${status.remaining} rows left`;
                throw new GalooError("unavailable", `job "${this.name}" ${progress}`, { retryable: true });
            }
            await sleep(backoff.nextMs(), options.signal);
        }
    }
    /** Returns up to `limit` of the rows that the job has rejected. */
    async rejections(limit = 1_000, options = {}) {
        checkOptions(options);
        const query = `${SELECT_REJECTIONS} LIMIT ${positive("limit", limit)}`;
        const { rows } = await sql(this.#transport, query, [this.name], options);
        return rows.map((row) => {
            const [playerId, family, qualifier, reason] = row;
            return { playerId, family: family ?? undefined, qualifier: qualifier ?? undefined, reason };
        });
    }
    /** Pauses the job within about a second. */
    pause(options = {}) {
        return this.#control("PAUSE JOB", options);
    }
    /** Continues a paused job. */
    resume(options = {}) {
        return this.#control("RESUME JOB", options);
    }
    /** Ends the job. The rows that it has changed stay changed. */
    cancel(options = {}) {
        return this.#control("CANCEL JOB", options);
    }
    /** Deletes a job that has ended, and frees its name. Does nothing if no job has this name. */
    drop(options = {}) {
        return this.#control("DROP JOB IF EXISTS", options);
    }
    async #control(command, options) {
        checkOptions(options);
        await runIdempotent(this.#transport, `${command} ${sqlString("job", this.name)}`, [], options);
    }
}
/** Returns the `WITH` clause of `CREATE JOB` with a leading space, or nothing if all options have their defaults. */
function withClause(options) {
    const given = { dry_run: options.dryRun, ...encodeExemptions(options), rows_per_second: options.rowsPerSecond };
    const used = Object.entries(given).filter(([, value]) => value !== undefined && value !== false);
    // The text of a list is its elements, separated by commas.
    const settings = used.map(([name, value]) => `${name} = ${sqlString(name, String(value))}`);
    return settings.length > 0 ? ` WITH (${settings.join(", ")})` : "";
}
/** Implements `Game.startJob`. */
export async function startJob(transport, name, statement, parameters, options) {
    checkOptions(options, "dryRun", "rowsPerSecond", ...EXEMPTIONS);
    const create = `CREATE JOB IF NOT EXISTS ${sqlString("job", name)}${withClause(options)} AS ${statement}`;
    // An interrupted selection starts from the beginning, so one attempt may take all the time.
    const limits = limitsOf(options);
    const attemptTimeoutMs = limits.attemptTimeoutMs ?? transport.deadlineMs(limits);
    await runIdempotent(transport, create, parameters, { ...limits, attemptTimeoutMs });
    // A real run under the name of its dry run would otherwise seem to succeed, and change nothing.
    const job = new Job(transport, name);
    const { dryRun } = await job.status(limits);
    if (dryRun === (options.dryRun ?? false))
        return job;
    const existing = dryRun ? "is a dry run" : "is not a dry run";
    throw new GalooError("already_exists", `job "${name}" already exists and ${existing}; use another name`);
}
/** Implements `Game.jobs`. */
export async function jobs(transport, options) {
    checkOptions(options);
    return (await sql(transport, `${SELECT_JOBS} ORDER BY created_at, name`, [], options)).rows.map(decodeStatus);
}
