// A modal dialog that confirms an action.
import type { ComponentChildren, VNode } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { useAction } from "../state/requests";
import { Form } from "./controls";
import { Failure } from "./panel";

interface Props {
  title: string;
  /** The label of the confirming button. */
  verb: string;
  /** The action, or a falsy value while it is not allowed. The dialog closes when it succeeds. */
  confirm: (() => unknown) | false | undefined;
  close: () => void;
  danger?: boolean;
  children: ComponentChildren;
}

export function Dialog({ title, verb, confirm, close, danger, children }: Props): VNode {
  const element = useRef<HTMLDialogElement>(null);
  const { busy, error, run } = useAction();
  useLayoutEffect(() => element.current?.showModal(), []);
  const submit = (): void => {
    if (!confirm) return;
    run(async () => {
      await confirm();
      close();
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
    </dialog>
  );
}
