// A panel that can also show the exact rows and the statement behind its picture.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import type { Loaded } from "../state/requests";
import { link } from "../state/route";
import { download } from "./download";
import { Empty, Panel, Show, Warnings, type PanelProps } from "./panel";
import { ResultTable } from "./table";
import { toCsv } from "../values/csv";
import type { Result } from "../values/sql";
import { MINUTE_MS, secondText } from "../values/time";

interface Props extends PanelProps {
  game: string;
  of: Loaded<Result>;
  /** A page whose panels have the same warnings shows them once instead. */
  showsWarnings?: boolean;
  children: (result: Result) => VNode;
}

export function QueryPanel({ game, of, showsWarnings, children, actions: more, ...panel }: Props): VNode {
  const [showsRows, setShowsRows] = useState(false);
  const { data, updatedMs = 0 } = of;
  const actions = data && (
    <>
      {Date.now() - updatedMs > MINUTE_MS && <span class="note">As of {secondText(updatedMs).slice(11)}</span>}
      <button class="link" aria-pressed={showsRows} onClick={() => setShowsRows(!showsRows)}>
        Data
      </button>
      <button class="link" onClick={() => download(`${panel.title}.csv`, "text/csv", [toCsv(data)])}>
        CSV
      </button>
      <a class="link" href={link("sql", { game, query: data.statement })}>
        SQL
      </a>
    </>
  );
  return (
    <Panel span={6} {...panel} actions={[actions, more]}>
      {showsWarnings && <Warnings of={[data]} />}
      <Show of={of}>
        {(result) => {
          if (!result.rows.length) return <Empty>No matching events.</Empty>;
          return showsRows ? <ResultTable game={game} result={result} /> : children(result);
        }}
      </Show>
    </Panel>
  );
}
