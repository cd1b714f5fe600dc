// Shows JSON as a tree. A branch is rendered only once it is opened, so large documents stay fast.
import type { VNode } from "preact";
import { useMemo, useState } from "preact/hooks";
import { number } from "../values/format";
import { Exact, toJson, type Json } from "../values/json";
import { LongText } from "./table";

const PREVIEW_LENGTH_MAX = 300;
const PAGE_MEMBERS = 100;

function membersOf(value: Json): [string, Json][] {
  return value === null || typeof value !== "object" || value instanceof Exact ? [] : Object.entries(value);
}

function Members({ members }: { members: [string, Json][] }): VNode {
  const [count, setCount] = useState(PAGE_MEMBERS);
  return (
    <ul>
      {members.slice(0, count).map(([name, member]) => (
        <li key={name}>
          <JsonTree name={name} value={member} />
        </li>
      ))}
      {members.length > count && (
        <li>
          <button class="link" type="button" onClick={() => setCount(count + PAGE_MEMBERS)}>
            Show more ({number(members.length - count)} left)
          </button>
        </li>
      )}
    </ul>
  );
}

/** `name` is the value's key or index in its parent. */
export function JsonTree({ name, value }: { name?: string; value: Json }): VNode {
  const [isOpen, setOpen] = useState(false);
  const source = useMemo(() => toJson(value), [value]);
  const members = useMemo(() => membersOf(value), [value]);
  const label = name !== undefined && <bdi>{name}: </bdi>;
  if (!members.length) {
    return (
      <code>
        {label}
        <LongText value={source} />
      </code>
    );
  }
  const preview = source.length > PREVIEW_LENGTH_MAX ? `${source.slice(0, PREVIEW_LENGTH_MAX)}…` : source;
  const size = Array.isArray(value) ? `[${number(members.length)}]` : `{${number(members.length)}}`;
  return (
    <details class="tree" onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>
        {label}
        {isOpen ? size : preview}
      </summary>
      {isOpen && <Members members={members} />}
    </details>
  );
}
