// The buttons and forms that the management pages share.
import type { ComponentChildren, VNode } from "preact";
import { useState } from "preact/hooks";
import { Field } from "../ui/controls";
import { Dialog } from "../ui/dialog";

/** The props of a tab of the Definitions page. */
export interface TabProps {
  game: string;
  canWrite: boolean;
}

/** Shows a dialog, and calls `refresh` when it closes. */
export interface Dialogs {
  /** Returns a button that opens a dialog. It is disabled if the user's role does not allow changes. */
  opener: (label: string, dialog: (close: () => void) => VNode, style?: "link" | "primary") => VNode;
  /** Render this outside of any table, so that a refresh cannot move the dialog to another row. */
  current?: VNode;
}

export function useDialogs(refresh: () => void, isAllowed = true): Dialogs {
  const [current, setCurrent] = useState<VNode>();
  const close = (): void => {
    setCurrent(undefined);
    refresh();
  };
  return {
    opener: (label, dialog, style = "link") => (
      <button class={style} disabled={!isAllowed} onClick={() => setCurrent(dialog(close))}>
        {label}
      </button>
    ),
    current,
  };
}

type Bind<T> = <K extends keyof T>(key: K) => { value: T[K]; set: (value: T[K]) => void };

/** Returns the values of a form, and a function that returns the props of one field's control. */
export function useFields<T extends object>(initial: T): [T, Bind<T>] {
  const [fields, setFields] = useState(initial);
  return [fields, (key) => ({ value: fields[key], set: (value) => setFields((old) => ({ ...old, [key]: value })) })];
}

interface DestructiveProps {
  title: string;
  verb: string;
  /** A name that the user must type first. */
  name?: string;
  run: () => Promise<unknown>;
  close: () => void;
  children: ComponentChildren;
}

export function DestructiveDialog({ title, verb, name, run, close, children }: DestructiveProps): VNode {
  const [typed, setTyped] = useState("");
  return (
    <Dialog danger title={title} verb={verb} close={close} confirm={typed === (name ?? "") && run}>
      <p>{children}</p>
      {name && <Field label="Type the name to confirm" value={typed} set={setTyped} />}
    </Dialog>
  );
}
