// The inputs from which the form of an exploration is built.
import type { ComponentChildren, VNode } from "preact";
import { useId, useState } from "preact/hooks";
import { sql } from "../api/game";
import { usePoll } from "../state/requests";
import { Choice, plainOptions, type Option } from "../ui/choice";
import { Field } from "../ui/controls";
import { text } from "../values/json";
import { isNumeric, type Column } from "../values/sql";
import type { Range } from "../values/time";
import type { Catalog } from "./catalog";
import { findField } from "./conditions";
import { FILTERS_MAX, hasValue, NEW_FILTER, OPERATORS, type FieldId, type Filter, type Step } from "./exploration";
import { eventTypes, sampleValues } from "./statement";

const TYPES_LIST = "event-types";
/** Columns of `events` that say nothing about the game. */
const INTERNAL = ["seq", "properties", "event_time", "ingest_time"];
const SUGGESTIONS = { everyMs: 300_000, expensive: true };

/** The data from which the inputs offer their choices. */
export interface Source {
  game: string;
  catalog: Catalog;
  range: Range;
}

export interface Input<T> {
  source: Source;
  value: T;
  set: (value: T) => void;
}

/** Suggestions are optional, so a failure only leaves the list empty. A null statement loads nothing. */
function Suggestions({ id, game, statement }: { id: string; game: string; statement: string | null }): VNode {
  const { data } = usePoll(statement, (signal) => sql(game, statement ?? "", signal), SUGGESTIONS);
  return (
    <datalist id={id}>
      {data?.rows.map(([value]) => (
        <option value={text(value)} />
      ))}
    </datalist>
  );
}

/** The suggestions of every `StepInput` on the page. */
export function TypeSuggestions({ source: { game, catalog, range } }: { source: Source }): VNode {
  return <Suggestions id={TYPES_LIST} game={game} statement={eventTypes(range, catalog)} />;
}

type Offered = "numbers" | "events" | "events and cells";

function fieldOptions({ events, cells, settings }: Catalog, offered: Offered): Option<FieldId>[] {
  const options = (columns: Pick<Column, "name">[], prefix: string, group: string): Option<FieldId>[] =>
    columns.map(({ name }) => ({ value: `${prefix}:${name}`, label: name, group }));
  const properties = events.filter(({ name }) => !INTERNAL.includes(name));
  if (offered === "numbers") return options(properties.filter(isNumeric), "event", "Event properties");
  return [
    ...options(settings.dimensions, "dimension", "Dimensions"),
    ...options(properties, "event", "Event properties"),
    ...(offered === "events" ? [] : options(cells, "cell", "Player cells")),
  ];
}

export function FieldInput({
  source,
  offered,
  empty = "Choose…",
  ...choice
}: Input<FieldId> & { label: string; offered: Offered; empty?: string }): VNode {
  return <Choice {...choice} options={[{ value: "", label: empty }, ...fieldOptions(source.catalog, offered)]} />;
}

/** A value of `field`. Its suggestions load when the user first enters the input. */
export function ValueInput({ source, field, ...input }: Input<string> & { label: string; field: FieldId }): VNode {
  const id = useId();
  const [isVisited, setVisited] = useState(false);
  const { game, catalog, range } = source;
  const statement = isVisited && findField(field, catalog) ? sampleValues(field, range, catalog) : null;
  return (
    <div class="field" onFocusIn={() => setVisited(true)}>
      <Field {...input} list={id} />
      <Suggestions id={id} game={game} statement={statement} />
    </div>
  );
}

interface ListProps<T> {
  /** The name of an item, in lower case. */
  noun: string;
  value: T[];
  set: (items: T[]) => void;
  /** The item that the button adds. */
  added: T;
  lengths: [min: number, max: number];
  children: (item: T, set: (item: T) => void, index: number) => ComponentChildren;
}

/** A list to which the user can add items, and from which the user can remove them. */
export function ListInput<T>({ noun, value, set, added, lengths: [min, max], children }: ListProps<T>): VNode {
  return (
    <>
      {value.map((item, index) => (
        <div class={`item ${noun}`} role="group" aria-label={`${noun} ${index + 1}`}>
          <div class="stack grow">{children(item, (changed) => set(value.with(index, changed)), index)}</div>
          {value.length > min && (
            <button
              class="link remove"
              aria-label={`Remove ${noun} ${index + 1}`}
              onClick={() => set(value.toSpliced(index, 1))}
            >
              ×
            </button>
          )}
        </div>
      ))}
      {value.length < max && (
        <button class="link add" onClick={() => set([...value, added])}>
          Add {noun}
        </button>
      )}
    </>
  );
}

export function FiltersInput({
  source,
  noun,
  offered,
  ...list
}: Input<Filter[]> & { noun: string; offered: Offered }): VNode {
  return (
    <ListInput {...list} noun={noun} added={NEW_FILTER} lengths={[0, FILTERS_MAX]}>
      {(filter, set) => (
        <div class="comparison">
          <FieldInput
            source={source}
            label="Property"
            offered={offered}
            value={filter.field}
            set={(field) => set({ ...filter, field })}
          />
          <Choice
            label="Operator"
            options={plainOptions(OPERATORS)}
            value={filter.operator}
            set={(operator) => set({ ...filter, operator })}
          />
          {hasValue(filter) && (
            <ValueInput
              source={source}
              label="Value"
              field={filter.field}
              value={filter.value}
              set={(value) => set({ ...filter, value })}
            />
          )}
        </div>
      )}
    </ListInput>
  );
}

/** An event type with conditions. The children stand between the two. */
export function StepInput<T extends Step>({
  source,
  label,
  value,
  set,
  children,
}: Input<T> & { label: string; children?: ComponentChildren }): VNode {
  return (
    <>
      <Field
        label={label}
        placeholder="Any event"
        list={TYPES_LIST}
        value={value.type}
        set={(type) => set({ ...value, type })}
      />
      {children}
      <FiltersInput
        source={source}
        noun="condition"
        offered="events"
        value={value.filters}
        set={(filters) => set({ ...value, filters })}
      />
    </>
  );
}
