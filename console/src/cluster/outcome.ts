// Describes how a backup ended.
import type { JobResult } from "../generated/backup_pb";

export interface Outcome {
  state: "complete" | "partial" | "failed";
  /** The error of a failed backup, or the games that a partial backup omits. Empty for a complete backup. */
  detail: string;
}

export function backupOutcome({ error, backup }: JobResult): Outcome {
  if (error) return { state: "failed", detail: error };
  if (!backup?.omittedGames.length) return { state: "complete", detail: "" };
  return { state: "partial", detail: `Unavailable games omitted: ${backup.omittedGames.join(", ")}` };
}
