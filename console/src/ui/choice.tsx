// A drop-down list whose options have labels and groups.
import type { VNode } from "preact";
import { useId } from "preact/hooks";

export interface Option<T> {
  value: T;
  label: string;
  group?: string;
}

interface Props<T> {
  label: string;
  value: T;
  set: (value: T) => void;
  options: Option<T>[];
}

/** Returns options that show their own text. `empty` is the label of the empty string. */
export const plainOptions = <T extends string>(values: readonly T[], empty = ""): Option<T>[] =>
  values.map((value) => ({ value, label: value || empty }));

export function Choice<T extends string>({ label, value, set, options }: Props<T>): VNode {
  const id = useId();
  // A link can name a value that no longer exists, and the list must still show it.
  const all: Option<T>[] = options.some((option) => option.value === value)
    ? options
    : [...options, { value, label: value }];
  const members = (group?: string): VNode[] =>
    all
      .filter((option) => option.group === group)
      .map((option) => (
        <option key={option.value} value={option.value}>
          {option.label}
        </option>
      ));
  return (
    <div class="field">
      <label for={id}>{label}</label>
      <select id={id} value={value} onChange={(event) => set(event.currentTarget.value as T)}>
        {members()}
        {[...new Set(all.flatMap(({ group }) => group ?? []))].map((group) => (
          <optgroup key={group} label={group}>
            {members(group)}
          </optgroup>
        ))}
      </select>
    </div>
  );
}
