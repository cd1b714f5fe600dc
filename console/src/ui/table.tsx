// Paged tables.
import type { ComponentChildren, VNode } from "preact";
import { useState } from "preact/hooks";
import { link } from "../state/route";
import { number } from "../values/format";
import { text, type Json } from "../values/json";
import { isNumeric, isTime, type Column, type Result } from "../values/sql";
import { Empty } from "./panel";

const PAGE_ROWS = 100;
const TEXT_LENGTH_MAX = 300;

export type TableColumn<T> = [title: string, cell: (row: T) => ComponentChildren, style?: "numeric" | "wide"];

export function Table<T>({
  rows,
  columns,
  empty = "No rows.",
}: {
  rows: T[];
  columns: TableColumn<T>[];
  empty?: string;
}): VNode {
  const [chosen, setStart] = useState(0);
  if (!rows.length) return <Empty>{empty}</Empty>;
  const start = chosen < rows.length ? chosen : 0;
  const end = Math.min(start + PAGE_ROWS, rows.length);
  return (
    <>
      <div class="scroll">
        <table>
          <thead>
            <tr>
              {columns.map(([title, , style]) => (
                <th class={style}>{title}</th>
              ))}
            </tr>
          </thead>
          <tbody>
            {rows.slice(start, end).map((row) => (
              <tr>
                {columns.map(([, cell, style]) => (
                  <td class={style}>{cell(row)}</td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {rows.length > PAGE_ROWS && (
        <footer class="row">
          <span class="note">
            {number(start + 1)}–{number(end)} of {number(rows.length)}
          </span>
          <button class="link" type="button" disabled={!start} onClick={() => setStart(start - PAGE_ROWS)}>
            Previous
          </button>
          <button class="link" type="button" disabled={end === rows.length} onClick={() => setStart(end)}>
            Next
          </button>
        </footer>
      )}
    </>
  );
}

/** Shows the start of a long text until the user expands it. */
export function LongText({ value }: { value: string }): VNode {
  const [expanded, setExpanded] = useState("");
  if (value.length <= TEXT_LENGTH_MAX || expanded === value) return <span class="text">{value}</span>;
  return (
    <span class="text">
      {value.slice(0, TEXT_LENGTH_MAX)}…{" "}
      <button class="link" type="button" onClick={() => setExpanded(value)}>
        Show all
      </button>
    </span>
  );
}

export function PlayerLink({ game, id }: { game: string; id: string }): VNode {
  return (
    <a class="player" title={id} href={link("players", { game, id })}>
      {id}
    </a>
  );
}

/** A horizontal bar that fills `share` (0 to 1) of its track. */
export function Meter({ share, colour }: { share: number; colour?: string }): VNode {
  return (
    <div class="meter">
      <div style={{ width: `${100 * Math.min(1, Math.max(0, share || 0))}%`, background: colour }} />
    </div>
  );
}

export function ResultTable({ game, result }: { game: string; result: Result }): VNode {
  const cell = (column: Column, value: Json = null): ComponentChildren => {
    if (value === null) return <i class="note">NULL</i>;
    if (column.name === "player_id") return <PlayerLink game={game} id={text(value)} />;
    return <LongText value={isTime(column) ? text(value).replace("T", " ") : text(value)} />;
  };
  const columns = result.columns.map((column, index): TableColumn<Json[]> => [
    column.name,
    (row) => cell(column, row[index]),
    isNumeric(column) ? "numeric" : undefined,
  ]);
  return <Table rows={result.rows} columns={columns} />;
}
