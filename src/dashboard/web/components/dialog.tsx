/** A modal dialog. The browser traps the focus in it, and restores the focus when it closes. */
import type { ComponentChildren, JSX } from 'preact';
import { useId, useLayoutEffect, useRef } from 'preact/hooks';
import { useDashboard } from '../state/context.js';

interface DialogProps {
  readonly title: string;
  readonly summary: string;
  readonly children: ComponentChildren;
  /** The submit button. Without one, the dialog only informs. */
  readonly submit?: JSX.Element | undefined;
  readonly onSubmit?: () => void;
}

export function Dialog({ title, summary, children, submit, onSubmit }: DialogProps): JSX.Element {
  const { setDialog } = useDashboard();
  const dialog = useRef<HTMLDialogElement>(null);
  const id = useId();
  useLayoutEffect(() => {
    const element = dialog.current;
    element?.showModal();
    return () => element?.close();
  }, []);
  const close = (): void => setDialog(undefined);
  return (
    <dialog ref={dialog} aria-labelledby={id} aria-describedby={`${id}-summary`} onCancel={close}>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          onSubmit?.();
        }}
      >
        <header>
          <h2 id={id}>{title}</h2>
          <p id={`${id}-summary`} class="muted">
            {summary}
          </p>
        </header>
        <div class="stack">{children}</div>
        <footer>
          <button type="button" class="button" onClick={close}>
            Close
          </button>
          {submit}
        </footer>
      </form>
    </dialog>
  );
}
