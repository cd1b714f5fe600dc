// Finds out whether a player exists.
import { post } from "../api/game";
import { admin, data } from "../api/rpc";
import type { Player } from "./cells";

/** Returns whether an id has an event, a cell, or a past cell that a rollback could restore. */
export async function playerExists(player: Player, signal: AbortSignal): Promise<boolean> {
  const scan = { player_id: player.playerId, newest_first: true, limit: 1 };
  return (
    (await post<{ events: unknown[] }>(player.game, "scan", scan, signal)).events.length > 0 ||
    (await data.get({ ...player, limit: 1 }, { signal })).cells.length > 0 ||
    (await admin.playerHistory({ ...player, limit: 1 }, { signal })).changes.length > 0
  );
}
