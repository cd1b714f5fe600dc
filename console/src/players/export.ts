// Downloads all data about a player, in the NDJSON format of `galoo export`.
import { data } from "../api/rpc";
import type { ScanResponse } from "../generated/data_pb";
import { download } from "../ui/download";
import { Exact, parseJson, toJson, type Json } from "../values/json";
import { valueJson, type Player } from "./cells";

const BYTES_MAX = 256 << 20;

const integer = (value?: bigint): Json => (value === undefined ? null : new Exact(String(value)));

function* records(page: ScanResponse): Generator<Json> {
  for (const { family, qualifier, value, version, expiresMs } of page.cells) {
    yield {
      cell: {
        family,
        qualifier,
        value: valueJson(value),
        version: integer(version),
        expires_ms: expiresMs ? integer(expiresMs) : null,
      },
    };
  }
  for (const { leaderboard, periodStartMs, score, achievedMs } of page.leaderboardEntries) {
    yield {
      score: {
        leaderboard,
        period_start_ms: integer(periodStartMs),
        score: valueJson(score),
        achieved_ms: integer(achievedMs),
      },
    };
  }
  for (const { kind, fields } of page.records) {
    yield { [kind]: Object.fromEntries(fields.map(({ name, value }) => [name, valueJson(value)])) };
  }
  for (const { event, shard, seq } of page.events) {
    if (!event) continue;
    yield {
      event: {
        player_id: event.playerId,
        event_time_ms: integer(event.eventTimeMs),
        event_type: event.eventType,
        shard: integer(shard),
        seq: integer(seq),
        properties: parseJson(event.properties || "{}") as Json,
      },
    };
  }
  for (const { table, columns } of page.rollupRows) {
    yield {
      rollup_row: { table, columns: Object.fromEntries(columns.map(({ name, value }) => [name, valueJson(value)])) },
    };
  }
}

/** Saves no file unless the export is complete. */
export async function exportPlayer(player: Player): Promise<void> {
  const controller = new AbortController();
  const parts: Blob[] = [];
  let size = 0;
  for await (const page of data.exportPlayer(player, { signal: controller.signal })) {
    const part = new Blob(Array.from(records(page), (record) => `${toJson(record)}\n`));
    parts.push(part);
    size += part.size;
    if (size > BYTES_MAX) {
      controller.abort();
      throw new Error("The export is larger than 256 MiB. Use the command galoo export.");
    }
  }
  download(`${player.game}-${player.playerId.slice(0, 64)}.ndjson`, "application/x-ndjson", parts);
}
