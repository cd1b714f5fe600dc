#!/usr/bin/env node
/**
 * The conformance driver: `driver GAME ADDR[,ADDR...]`. Reads one JSON request per line and writes one response per
 * line, using only the public API of the installed package.
 */

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";

import {
  type CellSelection,
  type Change,
  connect,
  Float,
  float,
  GalooError,
  type GameEvent,
  type IndexColumn,
  type IndexEntry,
  type Integer,
  Json,
  type JsonObject,
  type LeaderboardDefinition,
  parseJson,
  type PlayerWrite,
  type Ranking,
  Rejected,
  type Row,
  type StoredEvent,
  stringifyJson,
  UniqueViolation,
  type Value,
} from "galoo";
import { tlsFetch } from "galoo/node";

type Tagged = ["null"] | ["bool", boolean] | ["int" | "float" | "string" | "bytes" | "json", string];

interface Event {
  player_id: string;
  event_type: string;
  event_time_ms?: number;
  properties?: JsonObject;
  event_id?: string;
}

/** A mutation or a precondition. Each operation has only some of the fields. */
interface Step {
  op: string;
  family?: string;
  qualifier?: string;
  value?: Tagged;
  version?: string;
  floor?: Integer;
  ceiling?: Integer;
  min?: Integer;
  max?: Integer;
  clamp?: boolean;
  ttl_ms?: number;
  expires_at_ms?: number;
  keep_expiry?: boolean;
  max_elements?: number;
}

interface Write {
  player_id: string;
  preconditions?: Step[];
  mutations?: Step[];
  events?: Event[];
}

interface Selection {
  family?: string;
  qualifier?: string;
  prefix?: string;
  from?: string;
  to?: string;
  limit?: number;
  reverse?: boolean;
}

interface Exemptions {
  source?: boolean;
  sink?: boolean;
  sources?: string[];
  sinks?: string[];
}

interface Follow {
  cursor?: string | null;
  player_ids?: string[];
  count: number;
}

interface Board {
  leaderboard: string;
  partition?: string;
}

interface Lookup {
  name: string;
  equals: Tagged[];
  families?: string[];
}

interface Query extends Lookup, Partial<Record<"gt" | "gte" | "lt" | "lte", Tagged>> {
  prefix?: string;
  descending?: boolean;
  limit?: number;
  cursor?: string;
}

interface IndexDefinition {
  name: string;
  columns: IndexColumn[];
  unique?: boolean;
  ignore_case?: boolean;
  id_prefix?: string;
}

interface BoardDefinition extends Pick<LeaderboardDefinition, "family" | "qualifier" | "mode" | "order" | "period"> {
  name: string;
  season_start_ms?: number;
  season_length_ms?: number;
  partition_family?: string;
  partition_qualifier?: string;
  metadata_family?: string;
  metadata_qualifier?: string;
}

interface TokenScope {
  player_id: string;
  read_families?: string[];
  write_families?: string[];
  anonymous_id?: string;
  ttl_ms?: number;
}

type Kind = "index" | "property_index" | "entity_kind" | "leaderboard";

type Request =
  | { op: "append"; events: Event[]; key?: string | null }
  | ({ op: "transact"; writes: Write[]; key?: string | null } & Exemptions)
  | { op: "alias"; from: string; to: string }
  | { op: "get"; player_ids: string[] }
  | ({ op: "read"; player_id: string; cursor?: string } & Selection)
  | ({ op: "tally"; player_ids: string[] } & Selection)
  | { op: "transfer"; from: string; to: string; amount: number; count: number; workers: number }
  | { op: "increments"; player_ids: string[]; count: number; workers: number }
  | ({ op: "cell_updates"; player_ids: string[]; count: number; workers: number } & Selection)
  | { op: "buffer"; player_ids: string[]; event_type: string; count: number }
  | ({ op: "subscribe"; event_types?: string[]; event_type?: string } & Follow)
  | ({ op: "watch"; start?: "now" | "snapshot" | "oldest"; families?: string[] } & Follow)
  | { op: "scan"; player_id: string }
  | ({ op: "top"; limit: number } & Board)
  | ({ op: "around"; player_id: string; before: number; after: number } & Board)
  | ({ op: "among"; player_ids: string[] } & Board)
  | ({ op: "page"; limit: number; cursor?: string } & Board)
  | ({ op: "remove"; player_id: string; all_periods?: boolean } & Board)
  | ({ op: "query" } & Query)
  | ({ op: "find" } & Lookup)
  | ({ op: "declare_index" } & IndexDefinition)
  | { op: "declare_property_index"; name: string }
  | { op: "declare_entity_kind"; name: string; prefix?: string }
  | ({ op: "declare_leaderboard" } & BoardDefinition)
  | { op: "list"; kind: Kind | "job" }
  | { op: "drop"; kind: Kind; name: string }
  | { op: "track_changes"; family: string; retention_ms?: number }
  | { op: "untrack_changes"; family: string }
  | ({ op: "issue_token" } & TokenScope)
  | { op: "revoke_tokens"; player_id: string }
  | { op: "start_job"; name: string; query: string; parameters?: Tagged[]; dry_run?: boolean; sources?: string[] }
  | { op: "job"; name: string; action: "status" | "wait" | "rejections" | "pause" | "resume" | "cancel" | "drop" }
  | { op: "sql"; query: string; parameters?: Tagged[] };

const [name, addresses] = process.argv.slice(2);
if (name === undefined || addresses === undefined) throw new Error("usage: driver GAME ADDR[,ADDR...]");
const { GALOO_CA_CERT: caFile, GALOO_API_KEY: apiKey, GALOO_USER: user, GALOO_PASSWORD: password = "" } = process.env;
const game = connect(addresses.split(","), {
  game: name,
  exactFloats: true,
  apiKey,
  user: user === undefined ? undefined : { name: user, password },
  fetch: caFile === undefined ? undefined : tlsFetch({ ca: readFileSync(caFile, "utf8") }),
});

function toNative(tagged: Tagged): Value {
  switch (tagged[0]) {
    case "null":
      return null;
    case "bool":
    case "string":
      return tagged[1];
    case "int":
      return BigInt(tagged[1]);
    case "float":
      return float(Number(tagged[1]));
    case "bytes":
      return Buffer.from(tagged[1], "hex");
    case "json": {
      const document = parseJson(tagged[1], { exactFloats: true });
      return tagged[1].trimStart().search(/[[{]/) === 0 ? document : new Json(document);
    }
  }
}

function toTagged(value: Value): Tagged {
  if (value === null) return ["null"];
  if (typeof value === "boolean") return ["bool", value];
  if (typeof value === "string") return ["string", value];
  if (typeof value === "bigint") return ["int", String(value)];
  if (typeof value === "number") return [Number.isSafeInteger(value) ? "int" : "float", String(value)];
  if (value instanceof Float) return ["float", value.toString()];
  if (value instanceof Uint8Array) return ["bytes", Buffer.from(value).toString("hex")];
  return ["json", stringifyJson(value instanceof Json ? value.document : value)];
}

function toEvent(event: Event): GameEvent {
  const { player_id: playerId, event_type: eventType, event_time_ms: eventTimeMs, event_id: eventId } = event;
  return { playerId, eventType, eventTimeMs, properties: event.properties, eventId };
}

function fromEvent({ playerId, eventType, eventTimeMs, properties }: StoredEvent): Event {
  return { player_id: playerId, event_type: eventType, event_time_ms: eventTimeMs, properties };
}

function toTaggedIfAny(value: Value | undefined): Tagged | undefined {
  return value === undefined ? undefined : toTagged(value);
}

function toSelection({ family, qualifier, prefix, from, to, limit, reverse }: Selection): CellSelection {
  return { family, qualifier, prefix, fromQualifier: from, toQualifier: to, limit, reverse };
}

function fromRow({ cells }: Row): unknown {
  return Object.fromEntries(cells.map((cell) => [`${cell.family}:${cell.qualifier}`, toTagged(cell.value)]));
}

function fromIndexEntry(entry: IndexEntry): unknown {
  return { player_id: entry.playerId, qualifier: entry.qualifier, cells: fromRow(entry) };
}

function fromChange(change: Change): unknown {
  const { kind, playerId } = change;
  if (kind === "erasure") return { player_id: playerId, kind };
  const values = { old_value: toTaggedIfAny(change.oldValue), new_value: toTaggedIfAny(change.newValue) };
  return { player_id: playerId, kind, family: change.family, qualifier: change.qualifier, ...values };
}

function fromRanking({ entries }: Ranking): unknown {
  return entries.map(({ rank, playerId, score, partition, metadata }) => ({
    rank,
    player_id: playerId,
    score: toTagged(score),
    partition,
    metadata: toTaggedIfAny(metadata),
  }));
}

function addStep(write: PlayerWrite, step: Step): PlayerWrite {
  const { family = "", qualifier = "", floor, ceiling, clamp } = step;
  const cell: [] | [string, string] = step.family === undefined ? [] : [family, qualifier];
  const value = toNative(step.value ?? ["null"]);
  const expiry = { ttlMs: step.ttl_ms, expiresAtMs: step.expires_at_ms, keepExpiry: step.keep_expiry };
  switch (step.op) {
    case "put":
      return write.put(family, qualifier, value, expiry);
    case "increment":
      return write.increment(family, qualifier, value as Integer, { floor, ceiling, clamp, ...expiry });
    case "min":
      return write.min(family, qualifier, value as Integer | Float, expiry);
    case "max":
      return write.max(family, qualifier, value as Integer | Float, expiry);
    case "merge_patch":
      return write.mergePatch(family, qualifier, value as JsonObject, expiry);
    case "append":
      return write.append(family, qualifier, value, { maxElements: step.max_elements, ...expiry });
    case "set_add":
      return write.setAdd(family, qualifier, value, expiry);
    case "set_remove":
      return write.setRemove(family, qualifier, value, expiry);
    case "delete":
      return write.delete(family, qualifier);
    case "delete_family":
      return write.deleteFamily(family);
    case "delete_row":
      return write.deleteRow();
    case "equals":
      return write.requireEquals(family, qualifier, value);
    case "within":
      return write.requireWithin(family, qualifier, { min: step.min, max: step.max });
    case "absent":
      return write.requireAbsent(...cell);
    case "exists":
      return write.requireExists(...cell);
    case "version":
      return write.requireVersion(step.version ?? "", ...cell);
    default:
      throw new Error(`unknown operation ${step.op}`);
  }
}

/** Runs `task` `count` times in total on concurrent workers. */
async function repeat(
  { count, workers }: { count: number; workers: number },
  task: () => Promise<unknown>,
): Promise<{ done: number }> {
  let remaining = count;
  let done = 0;
  const work = async (): Promise<void> => {
    for (; remaining-- > 0; done++) await task();
  };
  for (const result of await Promise.allSettled(Array.from({ length: workers }, work))) {
    if (result.status === "rejected") throw result.reason;
  }
  return { done };
}

async function list(kind: Kind | "job"): Promise<string[]> {
  if (kind === "property_index") return (await game.propertyIndexes()).map((index) => index.property);
  const methods = { index: "indexes", entity_kind: "entityKinds", leaderboard: "leaderboards", job: "jobs" } as const;
  return (await game[methods[kind]]()).map((item) => item.name);
}

const DROPS = {
  index: "dropIndex",
  property_index: "dropPropertyIndex",
  entity_kind: "dropEntityKind",
  leaderboard: "dropLeaderboard",
} as const;

async function handle(request: Request): Promise<unknown> {
  switch (request.op) {
    case "append":
      return game.append(request.events.map(toEvent), { key: request.key ?? undefined });
    case "transact": {
      const tx = game.transaction();
      for (const { player_id: playerId, preconditions = [], mutations = [], events = [] } of request.writes) {
        const write = tx.player(playerId);
        for (const step of [...preconditions, ...mutations]) addStep(write, step);
        for (const { eventType, properties, eventTimeMs } of events.map(toEvent)) {
          write.event(eventType, properties, { eventTimeMs });
        }
      }
      const { key, source, sink, sources, sinks } = request;
      const committed = await tx.commit({ key: key ?? undefined, source, sink, sources, sinks });
      return { ...committed, results: committed.results.map(({ values }) => values.map(toTagged)) };
    }
    case "alias": {
      const { playerId, created, pending } = await game.alias(request.from, request.to);
      return { player_id: playerId, created, pending };
    }
    case "get":
      return (await game.getMany(request.player_ids)).map(fromRow);
    case "read": {
      const { cells, cursor } = await game.get(request.player_id, { ...toSelection(request), cursor: request.cursor });
      return { cells: cells.map((cell) => ({ ...cell, value: toTagged(cell.value) })), cursor };
    }
    case "tally":
      return game.update(
        request.player_ids,
        (players, tx) => {
          for (const { playerId, cells } of players) tx.player(playerId).put("tally", "cells", cells.length);
          return {};
        },
        toSelection(request),
      );
    case "transfer":
      return repeat(request, () =>
        game.update([request.from, request.to], ([from, to], tx) => {
          tx.player(from.playerId).put("wallet", "gold", from.integer("wallet", "gold") - request.amount);
          tx.player(to.playerId).put("wallet", "gold", to.integer("wallet", "gold") + request.amount);
        }),
      );
    case "increments":
      return repeat(request, () => {
        const tx = game.transaction();
        for (const playerId of request.player_ids) tx.player(playerId).increment("stats", "n", 1);
        return tx.commit();
      });
    case "cell_updates": {
      const { family = "", qualifier = "" } = request;
      let decisions = 0;
      const { done } = await repeat(request, () =>
        game.update(
          request.player_ids,
          (players, tx) => {
            decisions++;
            for (const player of players) {
              tx.player(player.playerId).put(family, qualifier, player.integer(family, qualifier) + 1);
            }
          },
          { ...toSelection(request), perCell: true },
        ),
      );
      return { done, decisions };
    }
    case "buffer": {
      const buffer = game.buffer();
      for (let i = 0; i < request.count; i++) {
        const playerId = request.player_ids[i % request.player_ids.length] ?? "";
        buffer.add({ playerId, eventType: request.event_type, properties: { i } });
      }
      await buffer.close();
      return {};
    }
    case "subscribe": {
      const { cursor, player_ids: playerIds, event_types: eventTypes, event_type: counted } = request;
      const subscription = await game.subscribe({ from: "start", cursor: cursor ?? undefined, playerIds, eventTypes });
      const events: Event[] = [];
      if (request.count === 0) subscription.close();
      for await (const batch of subscription) {
        events.push(...batch.events.filter(({ eventType }) => eventType === (counted ?? eventType)).map(fromEvent));
        if (events.length >= request.count) break;
      }
      return { events, cursor: subscription.cursor };
    }
    case "watch": {
      const { start, cursor, player_ids: playerIds, families } = request;
      const from = start === "oldest" ? "start" : start;
      const watch = await game.watch({ from, cursor: cursor ?? undefined, playerIds, families });
      const changes: unknown[] = [];
      for await (const batch of watch) {
        changes.push(...batch.changes.map(fromChange));
        if (batch.caughtUp && changes.length >= request.count) break;
      }
      return { changes, cursor: watch.cursor };
    }
    case "scan": {
      const events: Event[] = [];
      for await (const event of game.scan({ playerId: request.player_id })) events.push(fromEvent(event));
      return events;
    }
    case "top": {
      const { leaderboard, limit, partition } = request;
      return fromRanking(await game.leaderboard(leaderboard).top(limit, { partition }));
    }
    case "around": {
      const { leaderboard, before, after, partition } = request;
      return fromRanking(await game.leaderboard(leaderboard).around(request.player_id, { before, after, partition }));
    }
    case "among": {
      const { leaderboard, partition } = request;
      return fromRanking(await game.leaderboard(leaderboard).among(request.player_ids, { partition }));
    }
    case "page": {
      const { leaderboard, limit, partition, cursor } = request;
      const page = await game.leaderboard(leaderboard).page(limit, { partition, cursor });
      return { entries: fromRanking(page), cursor: page.cursor };
    }
    case "remove": {
      const { leaderboard, partition, all_periods: allPeriods } = request;
      return { removed: await game.leaderboard(leaderboard).remove(request.player_id, { partition, allPeriods }) };
    }
    case "query": {
      const { prefix, descending, limit, cursor, families } = request;
      const [gt, gte, lt, lte] = [request.gt, request.gte, request.lt, request.lte].map((at) => at && toNative(at));
      const options = { gt, gte, lt, lte, prefix, descending, limit, cursor, families };
      const page = await game.index(request.name).query(request.equals.map(toNative), options);
      return { entries: page.entries.map(fromIndexEntry), cursor: page.cursor };
    }
    case "find": {
      const entry = await game.index(request.name).find(request.equals.map(toNative), { families: request.families });
      return entry ? [fromIndexEntry(entry)] : [];
    }
    case "declare_index": {
      const { columns, unique, ignore_case: ignoreCase, id_prefix: idPrefix } = request;
      await game.declareIndex(request.name, { columns, unique, ignoreCase, idPrefix });
      return {};
    }
    case "declare_property_index":
      await game.declarePropertyIndex(request.name);
      return {};
    case "declare_entity_kind":
      await game.declareEntityKind(request.name, { prefix: request.prefix });
      return {};
    case "declare_leaderboard":
      await game.declareLeaderboard(request.name, {
        family: request.family,
        qualifier: request.qualifier,
        mode: request.mode,
        order: request.order,
        period: request.period,
        seasonStartMs: request.season_start_ms,
        seasonLengthMs: request.season_length_ms,
        partitionFamily: request.partition_family,
        partitionQualifier: request.partition_qualifier,
        metadataFamily: request.metadata_family,
        metadataQualifier: request.metadata_qualifier,
      });
      return {};
    case "list":
      return list(request.kind);
    case "drop":
      return { dropped: await game[DROPS[request.kind]](request.name) };
    case "track_changes":
      await game.trackChanges(request.family, { retentionMs: request.retention_ms });
      return {};
    case "untrack_changes":
      await game.untrackChanges(request.family);
      return {};
    case "issue_token": {
      const { token, expiresMs, anonymousId } = await game.issueToken(request.player_id, {
        readFamilies: request.read_families,
        writeFamilies: request.write_families,
        anonymousId: request.anonymous_id,
        ttlMs: request.ttl_ms,
      });
      return { token, expires_ms: expiresMs, anonymous_id: anonymousId };
    }
    case "revoke_tokens":
      await game.revokeTokens(request.player_id);
      return {};
    case "start_job": {
      const { dry_run: dryRun, sources } = request;
      await game.startJob(request.name, request.query, request.parameters?.map(toNative), { dryRun, sources });
      return {};
    }
    case "job": {
      const job = game.job(request.name);
      if (request.action !== "rejections") return (await job[request.action]()) ?? {};
      return (await job.rejections()).map(({ playerId }) => ({ player_id: playerId }));
    }
    case "sql": {
      const { columns, rows } = await game.sql(request.query, request.parameters?.map(toNative));
      return { columns: columns.map((column) => column.name), rows: rows.map((row) => row.map(toTagged)) };
    }
  }
}

async function respond(line: string): Promise<unknown> {
  try {
    return { ok: await handle(parseJson(line, { exactFloats: true }) as unknown as Request) };
  } catch (error) {
    if (!(error instanceof GalooError)) throw error;
    const { code, message } = error;
    if (!(error instanceof Rejected)) return { error: { code, message } };
    const { write, index, invariant } = error;
    const found = toTaggedIfAny(error.found);
    const uniqueIndex = error instanceof UniqueViolation ? error.uniqueIndex : undefined;
    return { error: { code, message, write, index, found, invariant, unique_index: uniqueIndex } };
  }
}

for await (const line of createInterface({ input: process.stdin })) console.log(stringifyJson(await respond(line)));
