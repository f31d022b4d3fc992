/** The dashboard's icons, as strokes on a grid of 16 by 16. */
import type { JSX } from 'preact';

const ring = 'M8 1.75a6.25 6.25 0 1 0 0 12.5a6.25 6.25 0 0 0 0-12.5';

const paths = {
  overview: 'M2.5 2.5h11v4h-11zM2.5 9.5h11v4h-11zM5 4.5h.01M5 11.5h.01',
  slots: 'M2.5 2.5h11v11h-11zM2.5 6.2h11M2.5 9.8h11M6.2 2.5v11M9.8 2.5v11',
  migrations: 'M2.5 5h11M11 2.5L13.5 5L11 7.5M13.5 11h-11M5 8.5L2.5 11L5 13.5',
  charts: 'M2.5 2.5v11h11M5 10l2.5-3.5l2.5 2l3.5-4.5',
  keys: 'M5.5 7.5a3 3 0 1 0 0 6a3 3 0 0 0 0-6M7.7 8.3l5.3-5.3M11.3 4.7l2 2',
  hotspots:
    'M8 1.75c.5 3 4.25 4.5 4.25 8.25a4.25 4.25 0 0 1-8.5 0c0-1.5.6-2.6 1.5-3.5l1.25 1.5c1-1.5 1.5-3.5 1.5-6.25',
  good: `${ring}M5.5 8.2l1.8 1.8l3.2-3.7`,
  warn: 'M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5h.01',
  bad: `${ring}M6 6l4 4M10 6l-4 4`,
  active: `${ring}M8 4.75V8l2.25 1.5`,
  neutral: `${ring}M8 7.5v3.5M8 5.2h.01`,
  check: 'M3.5 8.5l3 3l6-7',
  copy: 'M5.5 5.5h8v8h-8zM10.5 3v-.5h-8v8H3',
  reload: 'M13 9a5.1 5.1 0 1 1-.8-3.9M13 2.5V6H9.5',
  plus: 'M8 3.5v9M3.5 8h9',
  arrow: 'M3 8h10M9.5 4.5L13 8l-3.5 3.5',
  left: 'M10 4L6 8l4 4',
  right: 'M6 4l4 4l-4 4',
  down: 'M4 6l4 4l4-4',
  search: 'M7 2.5a4.5 4.5 0 1 0 0 9a4.5 4.5 0 0 0 0-9M10.4 10.4l3.1 3.1',
  lock: 'M3.5 7h9v6.5h-9zM5.5 7V5a2.5 2.5 0 0 1 5 0v2',
  pin: 'M5 2.5h6M6 2.5V7l-2 3h8l-2-3V2.5M8 10v4',
  theme: `${ring}v12.5M8 5h4.5M8 8h6M8 11h4.5`,
  exit: 'M6.5 2.5h-4v11h4M6.5 8h7M11 5.5L13.5 8L11 10.5',
} as const;

export type IconName = keyof typeof paths;

/** An icon is decoration: the text beside it carries the meaning. */
export function Icon({ name }: { readonly name: IconName }): JSX.Element {
  return (
    <svg class="icon" viewBox="0 0 16 16" aria-hidden="true">
      <path d={paths[name]} />
    </svg>
  );
}

interface IconButtonProps {
  readonly icon: IconName;
  readonly label: string;
  readonly onClick: () => void;
}

export function IconButton({ icon, label, onClick }: IconButtonProps): JSX.Element {
  return (
    <button type="button" class="button quiet" aria-label={label} title={label} onClick={onClick}>
      <Icon name={icon} />
    </button>
  );
}
