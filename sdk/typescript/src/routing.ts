/**
 * Chooses the address for the first attempt of a request with a player, without I/O or a clock.
 *
 * The router learns from the `Galoo-Route` header which node is behind each address, and which node leads each token
 * range. Every node serves every request, so a stale entry only costs one hop inside the cluster. The Python and Go
 * SDKs follow the same rules, which sdk/conformance/README.md describes.
 */

import { tokenOf } from "./token.js";

export const ROUTE_HEADER = "Galoo-Route";
/** A table that would exceed this size is emptied and learned again. */
export const RANGES_MAX = 16_384;
/** A longer header is parsed each time. */
const CACHED_HEADER_LENGTH_MAX = 128;
/** The limit of an attempt on another address than the preferred one. */
export const ROUTED_ATTEMPT_MS_MAX = 5_000;
/** An address that fails is avoided for a time that doubles with each consecutive failure. */
const AVOID_FIRST_MS = 5_000;
const AVOID_MS_MAX = 300_000;
/** An address that has left a request unanswered for this time gets no further ones until an attempt on it ends. */
const SILENCE_MS_MAX = 1_000;
/** After this time without a response, another node may be behind an address. */
const NODE_ID_TTL_MS = 60_000;

/** A `Galoo-Route` header: `node` responded, and `leader` leads the tokens `first` to `last`, inclusive. */
interface Route {
  readonly node: bigint;
  readonly leader: bigint;
  readonly first: bigint;
  readonly last: bigint;
}

/** Returns undefined if the header is empty or malformed. Ignores unknown fields. */
export function parseRoute(header: string): Route | undefined {
  const fields = new Map<string, string>();
  for (const field of header.split(";")) {
    const equals = field.indexOf("=");
    if (equals < 0) return undefined;
    fields.set(field.slice(0, equals).trimStart(), field.slice(equals + 1).trimEnd());
  }
  const node = parseNodeId(fields.get("node"));
  const leader = parseNodeId(fields.get("leader"));
  const tokens = fields.get("tokens") ?? "";
  if (node === undefined || leader === undefined || !/^[\da-f]{16}-[\da-f]{16}$/i.test(tokens)) return undefined;
  const first = BigInt(`0x${tokens.slice(0, 16)}`);
  const last = BigInt(`0x${tokens.slice(17)}`);
  return first <= last ? { node, leader, first, last } : undefined;
}

function parseNodeId(text = ""): bigint | undefined {
  return /^\d{1,20}$/.test(text) ? BigInt(text) : undefined;
}

/** Returns the player of a request that names exactly one, and otherwise undefined. */
export function onlyPlayer(playerIds: readonly string[]): string | undefined {
  for (let i = 1; i < playerIds.length; i++) if (playerIds[i] !== playerIds[0]) return undefined;
  return playerIds[0];
}

/** The router's knowledge of one address. Times are monotonic. */
class Address {
  node: bigint | undefined;
  nodeExpiresAtMs = -Infinity;
  /** Whether the latest attempt returned a route. Otherwise the address gets one routed request at a time. */
  isHealthy = false;
  /** The start of the first routed attempt since an attempt last ended. */
  waitingSinceMs: number | undefined;
  avoidUntilMs = -Infinity;
  /** The time for which the next failure makes the router avoid the address. */
  avoidMs = AVOID_FIRST_MS;

  isUsable(nowMs: number): boolean {
    if (nowMs < this.avoidUntilMs) return false;
    return this.waitingSinceMs === undefined || (this.isHealthy && nowMs - this.waitingSinceMs < SILENCE_MS_MAX);
  }
}

/** The routing state of one client. Addresses are indexes into the client's list. */
export class Router {
  readonly #addresses: readonly Address[];
  /** Sorted and disjoint. */
  #ranges: Route[] = [];
  /** Parsed headers, at most `RANGES_MAX`. A stable cluster sends one for each node and range. */
  readonly #routes = new Map<string, Route>();

  constructor(addressCount: number) {
    this.#addresses = Array.from({ length: addressCount }, () => new Address());
  }

  /** Returns the address to try before the preferred one, if any. The caller must `record` that attempt. */
  choose(playerId: string, preferred: number, nowMs: number): number | undefined {
    const token = tokenOf(playerId);
    if (token === undefined) return undefined;
    const range = this.#ranges[this.#countRanges(({ last }) => last < token)];
    if (!range || token < range.first) return undefined;
    const { leader } = range;
    if (this.#addresses[preferred]?.node === leader) return undefined;

    // If no address is known to be the leader, the request probes one whose node is unknown.
    const isKnown = this.#addresses.some(({ node }) => node === leader);
    for (const [index, address] of this.#addresses.entries()) {
      const needsProbe = !isKnown && nowMs >= address.nodeExpiresAtMs && address.waitingSinceMs === undefined;
      if ((address.node === leader || needsProbe) && index !== preferred && address.isUsable(nowMs)) {
        address.waitingSinceMs ??= nowMs;
        return index;
      }
    }
    return undefined;
  }

  /** Learns from the end of any attempt of a request with a player. `hasFailed` means a transient failure. */
  record(index: number, header: string, nowMs: number, hasFailed: boolean): void {
    const address = this.#addresses[index];
    if (!address) throw new RangeError(`no address has the index ${index}`);
    const route = this.#parse(header);
    address.waitingSinceMs = undefined;
    if (route) {
      address.node = route.node;
      address.nodeExpiresAtMs = nowMs + NODE_ID_TTL_MS;
      this.#insert(route);
    }

    // Attempts that were concurrent with a failure neither extend nor end its backoff.
    if (nowMs < address.avoidUntilMs) return;
    if (route && !hasFailed) {
      address.isHealthy = true;
      address.avoidMs = AVOID_FIRST_MS;
      return;
    }
    // One cancellation, invalid request or missing header says little about a healthy address. A second one counts,
    // because the address may hang for longer than callers wait, or may never send the header.
    if (hasFailed || !address.isHealthy) {
      address.avoidUntilMs = nowMs + address.avoidMs;
      address.avoidMs = Math.min(2 * address.avoidMs, AVOID_MS_MAX);
    }
    address.isHealthy = false;
  }

  #parse(header: string): Route | undefined {
    const cached = this.#routes.get(header);
    if (cached) return cached;
    const route = parseRoute(header);
    if (this.#routes.size === RANGES_MAX) this.#routes.clear();
    if (route && header.length <= CACHED_HEADER_LENGTH_MAX) this.#routes.set(header, route);
    return route;
  }

  #insert(route: Route): void {
    const start = this.#countRanges(({ last }) => last < route.first);
    const end = this.#countRanges(({ first }) => first <= route.last);
    this.#ranges.splice(start, end - start, route);
    if (this.#ranges.length > RANGES_MAX) this.#ranges = [route];
  }

  /** Counts, by binary search, the ranges with a property that holds for a prefix of the table. */
  #countRanges(isInPrefix: (range: Route) => boolean): number {
    let low = 0;
    let high = this.#ranges.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      const range = this.#ranges[middle];
      if (range && isInPrefix(range)) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}
