/** The containers of a page: cards and lists of facts. */
import type { ComponentChildren, JSX } from 'preact';
import { useId } from 'preact/hooks';
import type { Tone } from './status.js';

interface CardProps {
  readonly title: string;
  /** A count or a short remark beside the title. */
  readonly remark?: ComponentChildren;
  readonly controls?: ComponentChildren;
  /** Makes the card stand out. */
  readonly tone?: Tone;
  readonly children: ComponentChildren;
}

export function Card({ title, remark, controls, tone, children }: CardProps): JSX.Element {
  const id = useId();
  return (
    <section class={tone === undefined ? 'card' : `card toned ${tone}`} aria-labelledby={id}>
      <header>
        <div class="row">
          <h2 id={id}>{title}</h2>
          {remark !== undefined && <span class="muted small">{remark}</span>}
        </div>
        {controls !== undefined && <div class="row">{controls}</div>}
      </header>
      {children}
    </section>
  );
}

/** Shows named figures in a grid. */
export function Facts(props: { readonly facts: Record<string, ComponentChildren> }): JSX.Element {
  return (
    <dl class="facts">
      {Object.entries(props.facts).map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}
