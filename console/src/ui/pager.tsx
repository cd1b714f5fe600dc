// The buttons that move through the pages of a read with cursors.
import type { VNode } from "preact";

interface Props<T> {
  /** The cursors that led to the current page. */
  cursors: T[];
  next?: T | null;
  set: (cursors: T[]) => void;
  labels: [back: string, forward: string];
}

export function Pager<T>({ cursors, next, set, labels }: Props<T>): VNode {
  return (
    <>
      {cursors.length > 0 && (
        <button class="link" onClick={() => set(cursors.slice(0, -1))}>
          {labels[0]}
        </button>
      )}
      {next && (
        <button class="link" onClick={() => set([...cursors, next])}>
          {labels[1]}
        </button>
      )}
    </>
  );
}
