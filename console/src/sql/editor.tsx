// The SQL editor, with completion of keywords, tables and columns.
import { acceptCompletion, autocompletion, type Completion } from "@codemirror/autocomplete";
import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { PostgreSQL, sql } from "@codemirror/lang-sql";
import { bracketMatching, syntaxHighlighting } from "@codemirror/language";
import { Compartment, type Extension } from "@codemirror/state";
import { EditorView, keymap, lineNumbers } from "@codemirror/view";
import { classHighlighter } from "@lezer/highlight";
import type { VNode } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import type { Table } from "../api/game";
import { identifier } from "../values/sql";

const KEYWORDS = new Set(PostgreSQL.spec.keywords?.split(" "));
const language = new Compartment();

/** Quotes a name if it may need quotes. */
export const sqlName = (name: string): string =>
  /^[a-z_][a-z\d_]*$/.test(name) && !KEYWORDS.has(name) ? name : identifier(name);

function dialect(tables: Table[], statement: string): Extension {
  const completions = ({ columns }: Table): Completion[] =>
    columns.map(({ name, type }) => ({ label: name, apply: sqlName(name), detail: type, boost: 1 }));
  return sql({
    dialect: PostgreSQL,
    upperCaseKeywords: true,
    schema: Object.fromEntries(tables.map((table) => [`${table.schema}.${table.name}`, completions(table)])),
    defaultSchema: "public",
    defaultTable:
      tables.find(({ name, schema }) => schema === "public" && name === firstTable(statement))?.name ?? "events",
  });
}

const firstTable = (statement: string): string | undefined => /\bfrom\s+"?(\w+)/i.exec(statement)?.[1];

interface Props {
  value: string;
  tables?: Table[];
  set: (value: string) => void;
  run: () => void;
}

export function Editor(props: Props): VNode {
  const { value, tables } = props;
  const element = useRef<HTMLDivElement>(null);
  const view = useRef<EditorView>(undefined);
  const latest = useRef(props);
  latest.current = props;
  useLayoutEffect(() => {
    const run = (): boolean => {
      latest.current.run();
      return true;
    };
    view.current = new EditorView({
      parent: element.current ?? undefined,
      doc: value,
      extensions: [
        keymap.of([
          { key: "Mod-Enter", run },
          { key: "Ctrl-Enter", run },
          { key: "Tab", run: acceptCompletion },
          ...defaultKeymap,
          ...historyKeymap,
        ]),
        history(),
        lineNumbers(),
        bracketMatching(),
        autocompletion({ icons: false }),
        syntaxHighlighting(classHighlighter),
        language.of([]),
        EditorView.lineWrapping,
        EditorView.contentAttributes.of({ "aria-label": "Statement" }),
        EditorView.updateListener.of(({ docChanged, state }) => {
          if (docChanged) latest.current.set(state.sliceDoc());
        }),
      ],
    });
    return () => view.current?.destroy();
  }, []);
  useLayoutEffect(() => {
    const shown = view.current?.state.sliceDoc() ?? "";
    if (shown !== value) view.current?.dispatch({ changes: { from: 0, to: shown.length, insert: value } });
  }, [value]);
  useLayoutEffect(
    () => view.current?.dispatch({ effects: language.reconfigure(dialect(tables ?? [], value)) }),
    [tables, firstTable(value)],
  );
  return <div class="editor" ref={element} />;
}
