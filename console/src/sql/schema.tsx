// The schema browser.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import type { Table } from "../api/game";
import { Field } from "../ui/controls";
import { sqlName } from "./editor";

export function SchemaBrowser({ tables, open }: { tables: Table[]; open: (statement: string) => void }): VNode {
  const [filter, setFilter] = useState("");
  const matches = ({ name }: { name: string }): boolean => name.toLowerCase().includes(filter.toLowerCase());
  return (
    <>
      <Field label="Find a table or column" type="search" value={filter} set={setFilter} />
      <div class="scroll schema">
        {tables.map((table) => {
          const prefix = table.schema === "public" ? "" : `${table.schema}.`;
          const name = prefix + table.name;
          const columns = matches({ name }) ? table.columns : table.columns.filter(matches);
          return (
            columns.length > 0 && (
              <details key={name} open={!matches({ name })}>
                <summary>{name}</summary>
                <button class="link" onClick={() => open(`SELECT * FROM ${prefix}${sqlName(table.name)} LIMIT 100`)}>
                  Query this table
                </button>
                {columns.map((column) => (
                  <div class="entry" title={`${column.name}: ${column.type}`}>
                    <span class="grow">{column.name}</span>
                    <span class="note">{column.type.split(" ")[0]}</span>
                  </div>
                ))}
              </details>
            )
          );
        })}
      </div>
    </>
  );
}
