// Form controls.
import type { ComponentChildren, InputHTMLAttributes, VNode } from "preact";
import { useId } from "preact/hooks";

interface Control<T> {
  label: string;
  value: T;
  set: (value: T) => void;
}
/** Preact types each kind of input separately, so the kinds cannot share one member of the union. */
type InputOptions = Pick<InputHTMLAttributes, "placeholder" | "required" | "autocomplete" | "maxLength"> &
  (
    | { type?: undefined; list?: string }
    | { type: "date" }
    | { type: "number" }
    | { type: "password" }
    | { type: "search" }
  );

export function Field({ label, value, set, ...options }: Control<string> & InputOptions): VNode {
  return (
    <label class="field">
      <span>{label}</span>
      <input
        autocomplete="off"
        spellcheck={false}
        {...options}
        value={value}
        onInput={(event) => set(event.currentTarget.value)}
      />
    </label>
  );
}

/** A drop-down list. The empty option is shown as "All". */
export function Select({ label, value, set, options }: Control<string> & { options: string[] }): VNode {
  const id = useId();
  return (
    <div class="field">
      <label for={id}>{label}</label>
      <select id={id} value={value} onChange={(event) => set(event.currentTarget.value)}>
        {[...new Set([...options, value])].map((option) => (
          <option key={option} value={option}>
            {option || "All"}
          </option>
        ))}
      </select>
    </div>
  );
}

export function Checkbox({ label, value, set }: Control<boolean>): VNode {
  return (
    <label class="row">
      <input type="checkbox" checked={value} onChange={() => set(!value)} />
      {label}
    </label>
  );
}

export function Segments<T extends string>({
  label,
  value,
  set,
  options,
}: Control<T> & { options: readonly T[] }): VNode {
  return (
    <div class="segments" role="group" aria-label={label}>
      {options.map((option) => (
        <button type="button" aria-pressed={option === value} onClick={() => set(option)}>
          {option}
        </button>
      ))}
    </div>
  );
}

export function Form({
  submit,
  layout = "stack",
  children,
}: {
  submit: () => void;
  layout?: "stack" | "fields";
  children: ComponentChildren;
}): VNode {
  return (
    <form
      class={layout}
      onSubmit={(event) => {
        event.preventDefault();
        submit();
      }}
    >
      {children}
    </form>
  );
}
