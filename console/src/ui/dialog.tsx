// A modal dialog that confirms an action.
import type { ComponentChildren, VNode } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { useAction } from "../state/requests";
import { Form } from "./controls";
import { Failure, Warnings } from "./panel";

interface Props {
  title: string;
  /** The label of the confirming button. */
  verb: string;
  /** The action, or a falsy value while it is not allowed. The dialog closes if it succeeds without warnings. */
  confirm: (() => unknown) | false | undefined;
  close: () => void;
  danger?: boolean;
  children: ComponentChildren;
}

export function Dialog({ title, verb, confirm, close, danger, children }: Props): VNode {
  const element = useRef<HTMLDialogElement>(null);
  const { busy, error, run } = useAction();
  const [warned, setWarned] = useState<{ warnings?: string[] }>();
  useLayoutEffect(() => element.current?.showModal(), []);
  const submit = (): void => {
    if (!confirm) return;
    run(async () => {
      const outcome = (await confirm()) as { warnings?: string[] } | undefined;
      if (outcome?.warnings?.length) setWarned(outcome);
      else close();
    });
  };
  return (
    <dialog
      ref={element}
      aria-label={title}
      onClose={close}
      onCancel={(event) => {
        if (busy) event.preventDefault();
      }}
    >
      {warned ? (
        <Form submit={close}>
          <h1>{title}</h1>
          <p>Done, with these warnings:</p>
          <Warnings of={[warned]} />
          <footer class="row">
            <button class="primary">Close</button>
          </footer>
        </Form>
      ) : (
        <Form submit={submit}>
          <h1>{title}</h1>
          {children}
          <Failure error={error} />
          <footer class="row">
            <button type="button" disabled={busy} onClick={close}>
              Cancel
            </button>
            <button class={danger ? "danger" : "primary"} disabled={busy || !confirm}>
              {verb}
            </button>
          </footer>
        </Form>
      )}
    </dialog>
  );
}
