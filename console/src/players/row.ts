// Reads a player's row in pages, and finds out whether a player exists.
import { Code, ConnectError } from "@connectrpc/connect";
import { post } from "../api/game";
import { admin, data } from "../api/rpc";
import type { GetResponse } from "../generated/data_pb";
import type { Player } from "./cells";

/** Reads up to `limit` cells. The server also ends a page at 2 MiB, so a row of any size can be read. */
export async function readPage(
  request: Player & { limit: number; family?: string; cursor?: string },
  signal: AbortSignal,
): Promise<GetResponse> {
  try {
    return await data.get(request, { signal });
  } catch (error) {
    // A cluster below version 3 has no pages, but can read a row of up to 4 MiB at once.
    const { code, rawMessage } = ConnectError.from(error);
    if (code !== Code.FailedPrecondition || !rawMessage.includes("cluster version 3")) throw error;
    return data.get({ ...request, limit: 0 }, { signal });
  }
}

/** Returns whether an id has an event, a cell, or a past cell that a rollback could restore. */
export async function playerExists(player: Player, signal: AbortSignal): Promise<boolean> {
  const scan = { player_id: player.playerId, newest_first: true, limit: 1 };
  return (
    (await post<{ events: unknown[] }>(player.game, "scan", scan, signal)).events.length > 0 ||
    (await readPage({ ...player, limit: 1 }, signal)).cells.length > 0 ||
    (await admin.playerHistory({ ...player, limit: 1 }, { signal })).changes.length > 0
  );
}
