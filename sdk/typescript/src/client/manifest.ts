/**
 * The stored state of a game client, and the changes that tabs make to it. This file does no I/O.
 *
 * A tab never writes its own copy of the state. It applies its changes to the stored manifest in one transaction, so
 * tabs cannot overwrite each other. Changes are plain data, because a closing page leaves them to the next one.
 */

import { randomKey } from "../retry.js";

export const ANONYMOUS_PREFIX = "device-";
const SEGMENT_BYTES_MAX = 64 << 10;
const MERGES_MAX = 16;
/** A tab's number is needed only until its last changes have been removed from `localStorage`. */
const WRITERS_MAX = 32;

/** An anonymous id that is to become an alias of a player. */
export interface Merge {
  readonly anonymousId: string;
  readonly playerId: string;
}

/** The ids of a device. Without an anonymous id, the player has opted out. */
export interface Identity {
  readonly anonymousId?: string | undefined;
  readonly playerId?: string | undefined;
}

/** The events of one id that are sent as one batch. The storage has their lines, in chunks numbered from 0. */
export interface Segment {
  /** Random, so that it is not reused after the browser has cleared the storage. */
  readonly id: string;
  readonly playerId: string;
  events: number;
  bytes: number;
  chunks: number;
  newestMs: number;
  /** A tab has taken the segment for sending, so it must not grow. */
  isSealed: boolean;
}

/** Version 1 of the stored state. The version is in the name of the database. */
export interface Manifest {
  identity: Identity;
  /** The anonymous id while it has no events, so that a login needs no merge. */
  unusedId?: string;
  /** The game has passed a token on this device, in any visit. */
  hasTokens?: true;
  offsetMs: number;
  /** Oldest first, like the segments. */
  merges: Merge[];
  segments: Segment[];
  /** Written only by release 0.4.0, which omits the events listed here from its batches. Every write deletes it. */
  handoffs?: unknown;
  /** The number of changes that have been applied for each of the latest writers. */
  applied: [writer: string, changes: number][];
}

/** An event as a line of NDJSON. `bytes` includes its line feed. */
export interface EventChange {
  readonly kind: "event";
  readonly playerId: string;
  readonly timeMs: number;
  readonly line: string;
  readonly bytes: number;
}

/** A page of release 0.4.0 may also have left the kind "handoff", which has no effect. */
export type Change =
  | EventChange
  | { readonly kind: "login"; readonly anonymousId: string; readonly playerId: string }
  | { readonly kind: "logout" | "opt_in"; readonly anonymousId: string }
  | { readonly kind: "opt_out" | "token" }
  | { readonly kind: "offset"; readonly offsetMs: number };

/** Consecutive changes of one writer. `first` is the number of its earlier changes. */
export interface ChangeList {
  readonly writer: string;
  readonly first: number;
  readonly changes: readonly Change[];
}

/** The lines of the segments, within a transaction of the storage. */
export interface Chunks {
  put(segmentId: string, index: number, text: string): void;
  delete(segmentId: string): void;
}

export function newAnonymousId(): string {
  return ANONYMOUS_PREFIX + randomKey();
}

export function newManifest(): Manifest {
  const anonymousId = newAnonymousId();
  return { identity: { anonymousId }, unusedId: anonymousId, offsetMs: 0, merges: [], segments: [], applied: [] };
}

/** Returns the identity after a change. Only an opt-in ends an opt-out, of which the writer may not have known. */
export function identityAfter(identity: Identity, change: Change): Identity {
  if (identity.anonymousId === undefined) return change.kind === "opt_in" ? { anonymousId: change.anonymousId } : {};
  if (change.kind === "opt_out") return {};
  if (change.kind === "login") return { anonymousId: change.anonymousId, playerId: change.playerId };
  return change.kind === "logout" ? { anonymousId: change.anonymousId } : identity;
}

/** Applies the changes that have not been applied before. Returns each added chunk with the id of its segment. */
export function applyChanges(manifest: Manifest, chunks: Chunks, list: ChangeList): [string, string][] {
  delete manifest.handoffs;

  const { writer, first, changes } = list;
  const applied = manifest.applied.find(([name]) => name === writer)?.[1] ?? 0;
  if (applied >= first + changes.length) return [];
  const others = manifest.applied.filter(([name]) => name !== writer).slice(1 - WRITERS_MAX);
  manifest.applied = [...others, [writer, first + changes.length]];

  const added = new Map<Segment, string>();
  for (const change of changes.slice(Math.max(applied - first, 0))) {
    manifest.identity = identityAfter(manifest.identity, change);
    if (manifest.identity.anonymousId === undefined) {
      for (const { id } of manifest.segments.splice(0)) chunks.delete(id);
      manifest.merges = [];
      delete manifest.unusedId;
      delete manifest.hasTokens;
      added.clear();
    } else if (change.kind === "event") {
      if (change.playerId === manifest.unusedId) {
        delete manifest.unusedId;
        // Another tab has logged a player in, and has not seen this event.
        const { playerId } = manifest.identity;
        if (playerId !== undefined) addMerge(manifest, { anonymousId: change.playerId, playerId });
      }
      const segment = extendSegment(manifest, change);
      added.set(segment, (added.get(segment) ?? "") + change.line);
    } else if (change.kind === "login") {
      const { anonymousId, playerId } = change;
      if (anonymousId !== manifest.unusedId) addMerge(manifest, { anonymousId, playerId });
    } else if (change.kind === "logout" || change.kind === "opt_in") {
      if (change.anonymousId === manifest.identity.anonymousId) manifest.unusedId = change.anonymousId;
    } else if (change.kind === "token") {
      manifest.hasTokens = true;
    } else if (change.kind === "offset") {
      manifest.offsetMs = change.offsetMs;
    }
  }
  for (const [segment, text] of added) chunks.put(segment.id, segment.chunks++, text);
  return [...added].map(([segment, text]) => [segment.id, text]);
}

function addMerge(manifest: Manifest, added: Merge): void {
  // As on the node, the first merge of an id wins.
  if (manifest.merges.some((merge) => merge.anonymousId === added.anonymousId)) return;
  manifest.merges = [...manifest.merges, added].slice(-MERGES_MAX);
}

/** Counts an event in the newest segment or a new one, and returns that segment. */
function extendSegment({ segments }: Manifest, { playerId, bytes, timeMs }: EventChange): Segment {
  let segment = segments.at(-1);
  if (segment?.playerId !== playerId || segment.isSealed || segment.bytes + bytes > SEGMENT_BYTES_MAX) {
    segment = { id: randomKey(), playerId, events: 0, bytes: 0, chunks: 0, newestMs: 0, isSealed: false };
    segments.push(segment);
  }
  segment.events += 1;
  segment.bytes += bytes;
  segment.newestMs = Math.max(segment.newestMs, timeMs);
  return segment;
}

/** Deletes the oldest segments until the others fit, and returns the number of deleted events. */
export function evict(manifest: Manifest, chunks: Chunks, bytesMax: number): number {
  let bytes = manifest.segments.reduce((sum, segment) => sum + segment.bytes, 0);
  let events = 0;
  for (let oldest; bytes > bytesMax && (oldest = manifest.segments.shift()); bytes -= oldest.bytes) {
    chunks.delete(oldest.id);
    events += oldest.events;
  }
  return events;
}
