// The form that declares or replaces an event type.
import type { VNode } from "preact";
import { sql } from "../api/game";
import { Checkbox, Field, Select } from "../ui/controls";
import { Dialog } from "../ui/dialog";
import { useFields } from "./actions";
import { createEventType, PROPERTY_TYPES, type EventType, type Property } from "./statements";

/** What can happen to an event that violates the ingest policy. */
export const ACTIONS = ["warn", "quarantine", "reject", "allow"];

const NEW_PROPERTY: Property = { name: "", type: "text", required: false, minimum: "", maximum: "", allowed: "" };

interface PropertyProps {
  property: Property;
  set: (property: Property) => void;
  remove: () => void;
}

function PropertyFields({ property, set, remove }: PropertyProps): VNode {
  const bind = <K extends keyof Property>(key: K): { value: Property[K]; set: (value: Property[K]) => void } => ({
    value: property[key],
    set: (value) => set({ ...property, [key]: value }),
  });
  return (
    <fieldset class="property">
      <Field label="Property" required {...bind("name")} />
      <Select label="Type" options={PROPERTY_TYPES} {...bind("type")} />
      <Field label="Minimum" {...bind("minimum")} />
      <Field label="Maximum" {...bind("maximum")} />
      <Field label="Allowed values" placeholder='["web", "app"]' {...bind("allowed")} />
      <Checkbox label="Required" {...bind("required")} />
      <button class="link" type="button" onClick={remove}>
        Remove
      </button>
    </fieldset>
  );
}

interface Props {
  game: string;
  old?: EventType;
  /** The game has no event types yet. */
  isFirst?: boolean;
  close: () => void;
}

export function EventTypeDialog({ game, old, isFirst, close }: Props): VNode {
  const [draft, bind] = useFields<EventType>(old ?? { name: "", onViolation: "default", properties: [] });
  const { value: properties, set } = bind("properties");
  return (
    <Dialog
      title={old ? `Edit ${old.name}` : "Declare an event type"}
      verb="Save"
      close={close}
      confirm={() => sql(game, createEventType(draft, Boolean(old)))}
    >
      <div class="pairs">
        {!old && <Field label="Name" required {...bind("name")} />}
        <Select label="On violation" options={["default", ...ACTIONS]} {...bind("onViolation")} />
      </div>
      {draft.onViolation === "default" && (
        <p class="note">The default is quarantine, unless the policy sets an action.</p>
      )}
      {properties.map((property, at) => (
        <PropertyFields
          property={property}
          set={(changed) => set(properties.with(at, changed))}
          remove={() => set(properties.toSpliced(at, 1))}
        />
      ))}
      <button class="link" type="button" onClick={() => set([...properties, NEW_PROPERTY])}>
        Add a property
      </button>
      {isFirst && (
        <p class="notice warn">
          Once a game declares one type, every other type is a violation, unless the policy allows unknown types.
        </p>
      )}
    </Dialog>
  );
}
