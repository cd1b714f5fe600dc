/**
 * Bulk jobs, which are SQL statements.
 *
 * A job's name runs once, so unlike a plain `UPDATE`, each of these statements is safe to repeat.
 */
import { GalooError } from "./errors.js";
import { type Exemptions } from "./transactions.js";
import { type CallOptions, type Transport } from "./transport.js";
import type { Value } from "./values.js";
/** Options of `Game.startJob`. `deadlineMs` limits the selection of the rows, and is the default of one attempt too. */
export interface JobOptions extends CallOptions, Exemptions {
    /** Computes and checks every write, but changes nothing. A dry run needs a name of its own. */
    readonly dryRun?: boolean | undefined;
    /** The highest rate. Default: 50,000. */
    readonly rowsPerSecond?: number | undefined;
}
/** Options of `Job.wait`. The other time limits apply to each poll. */
export interface WaitOptions extends CallOptions {
    /** Fails with `unavailable` after this time, while the job continues. Default: no limit. */
    readonly timeoutMs?: number | undefined;
}
/** A job's progress. */
export interface JobStatus {
    readonly name: string;
    readonly state: "selecting" | "running" | "paused" | "completed" | "cancelled" | "failed";
    readonly dryRun: boolean;
    /** The sum of the following six counts of rows. */
    readonly selected: number;
    readonly changed: number;
    readonly unchanged: number;
    readonly skipped: number;
    readonly rejected: number;
    readonly erased: number;
    readonly remaining: number;
    /** The reason why the job has failed. */
    readonly error: string | undefined;
}
/** A row that a job could not change. Only a row of the table `state` has a family and a qualifier. */
export interface JobRejection {
    readonly playerId: string;
    readonly family: string | undefined;
    readonly qualifier: string | undefined;
    readonly reason: string;
}
/** A job has rejected rows, was cancelled or has failed. The rows that it changed stay changed. */
export declare class JobFailed extends GalooError {
    name: string;
    readonly status: JobStatus;
    constructor(status: JobStatus);
}
/** A job of the game. Get one with `Game.startJob` or `Game.job`. */
export declare class Job {
    #private;
    readonly name: string;
    /** Returns the job's progress. Throws `not_found` if no job has this name. */
    status(options?: CallOptions): Promise<JobStatus>;
    /** Waits until the job has ended. Throws `JobFailed` unless it has completed without rejecting a row. */
    wait(options?: WaitOptions): Promise<JobStatus>;
    /** Returns up to `limit` of the rows that the job has rejected. */
    rejections(limit?: number, options?: CallOptions): Promise<JobRejection[]>;
    /** Pauses the job within about a second. */
    pause(options?: CallOptions): Promise<void>;
    /** Continues a paused job. */
    resume(options?: CallOptions): Promise<void>;
    /** Ends the job. The rows that it has changed stay changed. */
    cancel(options?: CallOptions): Promise<void>;
    /** Deletes a job that has ended, and frees its name. Does nothing if no job has this name. */
    drop(options?: CallOptions): Promise<void>;
}
/** Implements `Game.startJob`. */
export declare function startJob(transport: Transport, name: string, statement: string, parameters: readonly (Value | Date)[], options: JobOptions): Promise<Job>;
/** Implements `Game.jobs`. */
export declare function jobs(transport: Transport, options: CallOptions): Promise<JobStatus[]>;
