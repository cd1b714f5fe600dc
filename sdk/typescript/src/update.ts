/** The optimistic read-decide-commit loop, which guards each player with the version of the row or of one cell. */

import { GalooError, invalid, positive, Rejected } from "./errors.js";
import { checkOptions } from "./options.js";
import { type CellSelection, Player, type Players, read, type ReadOptions, SELECTION } from "./players.js";
import { Backoff, sleep } from "./retry.js";
import { commit, EXEMPTIONS, type Exemptions, Writes } from "./transactions.js";
import { type CallOptions, limitsOf, type Transport } from "./transport.js";

/** A row's maximum number of cells, so that only its size ends a page. */
const PAGE_CELLS = 100_000;

/**
 * Options of `Game.update`. The time limits apply to each read and each commit. With a selection, the decision sees
 * only those cells, but a write to any cell of the row is still a conflict, unless `perCell` is set.
 */
export interface UpdateOptions extends CallOptions, Exemptions, CellSelection {
  /** The maximum number of attempts, after which a conflict fails with `aborted`. Default: 100. */
  readonly attemptsMax?: number | undefined;
  /** Only a change of the selected cell is a conflict. The selection must be exactly `family` and `qualifier`. */
  readonly perCell?: boolean | undefined;
}

interface Reading {
  readonly players: Player[];
  /** All players were read at one instant. */
  readonly isSnapshot: boolean;
}

/** Implements `Game.update`. */
export async function update<const Ids extends readonly string[], T>(
  transport: Transport,
  playerIds: Ids,
  decide: (players: Players<Ids>, tx: Writes) => T | Promise<T>,
  options: UpdateOptions,
): Promise<T> {
  checkOptions(options, "attemptsMax", "perCell", ...EXEMPTIONS, ...SELECTION);
  const { attemptsMax: givenMax, perCell, source, sink, sources, sinks, ...readOptions } = options;
  const attemptsMax = positive("attemptsMax", givenMax ?? 100);
  const cell = perCell ? onlyCell(options) : undefined;
  const commitOptions = { ...limitsOf(options), source, sink, sources, sinks };
  const backoff = new Backoff(10, 500);
  let conflict: Rejected | undefined;
  for (let attempt = 0; attempt < attemptsMax; attempt++) {
    if (attempt > 0) await sleep(backoff.nextMs(), options.signal);
    const reading = await readWithVersions(transport, playerIds, readOptions, cell !== undefined);
    if (!reading) continue;

    const guards = new Writes();
    for (const { playerId, version, cells, guard } of reading.players) {
      if (cell) {
        // The read returned only this cell. An absent or expired cell has version 0.
        guards.player(playerId).requireVersion(cells[0]?.version ?? "0", ...cell);
        continue;
      }
      if (guard !== undefined) {
        guards.player(playerId).requireGuard(guard);
        continue;
      }
      if (version === undefined) throw new GalooError("internal", `the read of player ${playerId} has no row version`);
      guards.player(playerId).requireVersion(version);
    }
    const writes = new Writes();
    const decision = await decide(reading.players as Players<Ids>, writes);
    const changes = writes.wire.filter((write) => write.preconditions ?? write.mutations ?? write.events);
    // Only the guards prove that players who were read one after another had these states at the same time.
    if (changes.length === 0 && reading.isSnapshot) return decision;

    try {
      // The guards come first, so that a stale read is retried even if it also breaks a precondition of the caller.
      await commit(transport, [...guards.wire, ...changes], commitOptions);
      return decision;
    } catch (error) {
      if (!(error instanceof Rejected) || error.write === undefined) throw error;
      const change = changes[error.write - guards.wire.length];
      if (change || error.code !== "precondition_failed") {
        throw Object.assign(error, { write: change && writes.wire.indexOf(change) });
      }
      conflict = error;
    }
  }
  const message = `the players changed in each of ${attemptsMax} attempts; use increments or raise attemptsMax`;
  throw new GalooError("aborted", message, { retryable: true, cause: conflict });
}

function selectedFields(selection: CellSelection): string[] {
  return SELECTION.filter((field) => selection[field] !== undefined && selection[field] !== false);
}

/** Returns the one selected cell. A family or a range could gain cells that no precondition covers. */
function onlyCell(selection: CellSelection): [family: string, qualifier: string] {
  const { family, qualifier } = selection;
  if (!family || !qualifier || selectedFields(selection).length > 2) {
    throw invalid("perCell needs a selection of exactly one cell: a family and a qualifier only");
  }
  return [family, qualifier];
}

/** Reads the selected cells and the versions of players of any size. Returns undefined after a conflict. */
async function readWithVersions(
  transport: Transport,
  playerIds: readonly string[],
  options: ReadOptions,
  perCell: boolean,
): Promise<Reading | undefined> {
  let tooLarge: GalooError;
  try {
    // A read of the whole row has its version anyway, also on a server that does not know the option.
    const withRowVersion = !perCell && selectedFields(options).length > 0;
    const players = await read(transport, playerIds, { ...options, withRowVersion }, withRowVersion);
    return { players, isSnapshot: true };
  } catch (error) {
    // The error has no code of its own.
    if (!(error instanceof GalooError) || !error.message.includes("the response limit is")) throw error;
    tooLarge = error;
  }

  const players: Player[] = [];
  for (const playerId of playerIds) {
    const player = await readInPages(transport, playerId, options).catch((error: unknown) => {
      // A server without pages refuses their fields, which would hide the cause.
      throw error instanceof GalooError && error.code === "invalid_argument" ? tooLarge : error;
    });
    if (!player) return undefined;
    players.push(player);
  }
  return { players, isSnapshot: players.length === 1 };
}

/** Reads one page if the caller has set a limit, and otherwise all. Returns undefined if the row changes meanwhile. */
async function readInPages(transport: Transport, playerId: string, options: ReadOptions): Promise<Player | undefined> {
  const paged = { ...options, limit: options.limit ?? PAGE_CELLS, withRowVersion: true };
  let [page] = await read(transport, [playerId], paged);
  if (options.limit !== undefined) return page;
  const { version } = page;
  let { cells } = page;
  while (page.cursor !== undefined) {
    [page] = await read(transport, [playerId], { ...paged, cursor: page.cursor });
    if (page.version !== version) return undefined;
    cells = cells.concat(page.cells);
  }
  return new Player(playerId, cells, version);
}
