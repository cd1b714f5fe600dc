// Cards, and the loading, error and empty states of their content.
import type { ComponentChildren, VNode } from "preact";
import type { Loaded } from "../state/requests";
import { gameLink } from "../state/route";
import { cureFor } from "../values/cures";
import { secondText } from "../values/time";

interface Parent {
  children?: ComponentChildren;
}

export function PageHeader({ title, children }: Parent & { title: string }): VNode {
  return (
    <header class="page-header">
      <h1>{title}</h1>
      <div class="row">{children}</div>
    </header>
  );
}

export interface PanelProps {
  title: string;
  note?: string;
  /** The width in twelfths of the page. */
  span?: 4 | 6 | 8 | 12;
  actions?: ComponentChildren;
}

export function Panel({ title, note, span = 12, actions, children }: PanelProps & Parent): VNode {
  return (
    <section class={`panel span-${span}`} aria-label={title}>
      <header>
        <h2>{title}</h2>
        <div class="row">{actions}</div>
        {note && <p class="note">{note}</p>}
      </header>
      {children}
    </section>
  );
}

export function Tile({ title, value, note }: { title: string; value: string; note: string }): VNode {
  return (
    <section class="panel tile" aria-label={title}>
      <h2>{title}</h2>
      <strong>{value}</strong>
      <p class="note">{note}</p>
    </section>
  );
}

/** A message of the server, with a link to its cure if it has one. */
function Message({ text }: { text: string }): VNode {
  const cure = cureFor(text);
  return (
    <>
      {text} {cure && <a href={gameLink(cure.page, cure.params)}>{cure.label}</a>}
    </>
  );
}

/** Shows each warning of some results once. */
export function Warnings({ of }: { of: ({ warnings?: string[] } | undefined)[] }): VNode {
  return (
    <>
      {[...new Set(of.flatMap((result) => result?.warnings ?? []))].map((warning) => (
        <p class="notice warn" role="status">
          <Message text={warning} />
        </p>
      ))}
    </>
  );
}

export function Failure({ error }: { error?: string }): VNode | null {
  return error ? (
    <p class="notice bad" role="alert">
      <Message text={error} />
    </p>
  ) : null;
}

export function Empty({ children }: Parent): VNode {
  return (
    <div class="empty">
      <p>{children}</p>
    </div>
  );
}

export type Tone = "good" | "warn" | "bad" | "plain";

export function Badge({ tone = "plain", children }: Parent & { tone?: Tone }): VNode {
  return <span class={`badge ${tone}`}>{children}</span>;
}

/** Renders loaded data. Data that could not be refreshed stays visible, with its age. */
export function Show<T>({ of, children }: { of: Loaded<T>; children: (data: T) => ComponentChildren }): VNode {
  const { data, error, updatedMs, refresh } = of;
  return (
    <>
      {error && (
        <p class="notice bad" role="alert">
          <Message text={error} /> {updatedMs && `Last updated ${secondText(updatedMs)} UTC.`}{" "}
          <button class="link" type="button" onClick={refresh}>
            Retry
          </button>
        </p>
      )}
      {data === undefined
        ? !error && (
            <div class="empty" aria-busy="true">
              Loading…
            </div>
          )
        : children(data)}
    </>
  );
}
