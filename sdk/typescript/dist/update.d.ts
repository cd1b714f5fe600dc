/** The optimistic read-decide-commit loop, which guards each player with the version of the row or of one cell. */
import { type CellSelection, type Players } from "./players.js";
import { type Exemptions, Writes } from "./transactions.js";
import { type CallOptions, type Transport } from "./transport.js";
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
/** Implements `Game.update`. */
export declare function update<const Ids extends readonly string[], T>(transport: Transport, playerIds: Ids, decide: (players: Players<Ids>, tx: Writes) => T | Promise<T>, options: UpdateOptions): Promise<T>;
