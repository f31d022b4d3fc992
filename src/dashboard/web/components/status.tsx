/** Shows states. Each tone has its own icon and text, so colour is never the only signal. */
import type { ComponentChildren, JSX } from 'preact';
import type { ApiError } from '../state/api.js';
import { useNow } from '../state/browser.js';
import { useDashboard } from '../state/context.js';
import type { Polled } from '../state/polling.js';
import { formatDuration } from '../text/format.js';
import { Icon, type IconName } from './icon.js';
import { Sentence } from './text.js';

export type Tone = 'good' | 'warn' | 'bad' | 'active' | 'neutral';

interface ToneProps {
  readonly tone: Tone;
  readonly children: ComponentChildren;
}

export function Status({ tone, children }: ToneProps): JSX.Element {
  return (
    <span class={`status ${tone}`}>
      <Icon name={tone} />
      <span>{children}</span>
    </span>
  );
}

export function Badge({ tone, children }: ToneProps): JSX.Element {
  return <span class={`badge ${tone}`}>{children}</span>;
}

export function Notice(props: ToneProps & { readonly title?: string }): JSX.Element {
  return (
    <div class={`notice ${props.tone}`} role={props.tone === 'bad' ? 'alert' : 'status'}>
      <Icon name={props.tone} />
      <div>
        {props.title !== undefined && <strong>{props.title} </strong>}
        {props.children}
      </div>
    </div>
  );
}

interface RefusalProps {
  readonly error: ApiError;
  /** Repeats a request that only reads. It is offered if the error may be temporary. */
  readonly onRepeat?: () => void;
}

export function Refusal({ error, onRepeat }: RefusalProps): JSX.Element {
  const isTemporary = error.kind !== 'invalid' && error.kind !== 'forbidden';
  return (
    <Notice tone="bad">
      <div class="row spread">
        <span>
          <Sentence text={error.message} />
        </span>
        {isTemporary && onRepeat !== undefined && (
          <button type="button" class="button" onClick={onRepeat}>
            Try again
          </button>
        )}
      </div>
    </Notice>
  );
}

interface EmptyProps {
  readonly icon: IconName;
  readonly title: string;
  readonly children: ComponentChildren;
  readonly action?: ComponentChildren;
}

/** Fills a card that has nothing to show, and says what to do next. */
export function Empty({ icon, title, children, action }: EmptyProps): JSX.Element {
  return (
    <div class="empty">
      <Icon name={icon} />
      <strong>{title}</strong>
      <p>{children}</p>
      {action}
    </div>
  );
}

export function Skeleton(): JSX.Element {
  return (
    <div class="skeleton" role="status" aria-busy="true">
      <span class="visually-hidden">Loading</span>
      <i />
      <i />
      <i />
    </div>
  );
}

/** Shows the time since a moment on the browser's clock. Screen readers do not announce each tick. */
export function Age({ sinceMs }: { readonly sinceMs: number }): JSX.Element {
  return <span aria-live="off">{formatDuration(useNow() - sinceMs)}</span>;
}

interface LoadedProps<Reply> {
  readonly polled: Polled<Reply>;
  readonly children: (reply: Reply) => ComponentChildren;
}

/** Shows the last reply, with its age if newer requests fail. Before the first, it shows why not. */
export function Loaded<Reply>({ polled, children }: LoadedProps<Reply>): JSX.Element {
  const { reply, receivedAtMs = 0, error } = polled;
  const { isDisconnected } = useDashboard();
  if (reply === undefined)
    return (
      <div class="card">
        {error === undefined ? (
          <Skeleton />
        ) : (
          <Empty icon="warn" title="This page could not be loaded">
            <Sentence text={error.message} /> It keeps trying.
          </Empty>
        )}
      </div>
    );
  return (
    <>
      {error !== undefined && (
        <Notice tone={isDisconnected ? 'neutral' : 'warn'}>
          The figures below are <Age sinceMs={receivedAtMs} /> old.{' '}
          {!isDisconnected && <Sentence text={error.message} />}
        </Notice>
      )}
      {children(reply)}
    </>
  );
}
