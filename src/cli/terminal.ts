/** What a terminal wants: no control characters of strangers, and its cursor back, however we end. */
import { randomInt } from 'node:crypto';
import { createRequire } from 'node:module';
import { format } from 'node:util';
import type cliProgress from 'cli-progress';
import pc from 'picocolors';

/** Control characters but for tab and line ends; and those that turn the direction of text. */
const controls = /[\0-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]|\r(?!\n)/g;
/** In the colour codes of this process: text of users cannot know it, and terminals pass over it. */
const ownNumber = randomInt(100_000, 1_000_000);
const ownCodes = new RegExp(`\\x1b\\[${ownNumber};(?=\\d{1,2}m)`, 'g');
const controlsButOwnCodes = new RegExp(`(?!${ownCodes.source})(?:${controls.source})`, 'g');

type Pen = (text: string) => string;

/** For our own words: pens whose codes `visibleInColour` lets pass. */
export function ownPens(
  pens: Record<'bold' | 'cyan' | 'green' | 'red' | 'yellow', Pen>,
): typeof pens {
  const own = (pen: Pen): Pen => {
    const [open = '', close = ''] = pen(' ').replaceAll('\x1b[', `\x1b[${ownNumber};`).split(' ');
    return (text) => `${open}${text}${close}`;
  };
  const { bold, cyan, green, red, yellow } = pens;
  return {
    bold: own(bold),
    cyan: own(cyan),
    green: own(green),
    red: own(red),
    yellow: own(yellow),
  };
}

/** Without colours where the terminal or its user wants none. */
export const paint = ownPens(pc);

function escaped(control: string): string {
  const code = control.charCodeAt(0);
  return code < 256
    ? `\\x${code.toString(16).padStart(2, '0')}`
    : `\\u${code.toString(16).padStart(4, '0')}`;
}

/**
 * Text of users or of a server, for people: a key can neither clear the screen nor hide what follows it.
 * Not for raw or JSON output.
 */
export function visible(text: string): string {
  return text.replaceAll(controls, escaped);
}

/** The same for text that has colours of `paint`. */
export function visibleInColour(text: string): string {
  return text.replaceAll(controlsButOwnCodes, escaped);
}

/** JSON with the control characters that it may hold as they are escaped, too: it means the same. */
export function visibleJson(json: string): string {
  return json.replaceAll(
    controls,
    (control) => `\\u${control.charCodeAt(0).toString(16).padStart(4, '0')}`,
  );
}

/**
 * From here on console.log and console.error show control characters instead of sending them: standard
 * error always, standard output when it is a terminal. A script gets what is stored.
 */
export function showControlCharacters(): void {
  for (const name of ['log', 'error'] as const) {
    const print = console[name].bind(console);
    const isForPeople = name === 'error' || process.stdout.isTTY;
    console[name] = (...values: unknown[]) => {
      const text = format(...values);
      print('%s', (isForPeople ? visibleInColour(text) : text).replaceAll(ownCodes, '\x1b['));
    };
  }
}

/** Bars on the screen: they have hidden the cursor. */
const bars = new Set<cliProgress.SingleBar>();

export function startBar(
  total: number,
  options: cliProgress.Options,
  payload: object = {},
): cliProgress.SingleBar {
  // Loaded on first use, because most commands show no progress bar and the import costs startup time.
  const { SingleBar, Presets } = createRequire(import.meta.url)(
    'cli-progress',
  ) as typeof cliProgress;
  const bar = new SingleBar({ hideCursor: true, ...options }, Presets.shades_classic);
  if (bars.size === 0) process.once('exit', stopBars);
  // Who listens already ends in order, and by that at `exit`.
  if (process.listenerCount('SIGINT') === 0) onInterrupt();
  bars.add(bar);
  bar.start(total, 0, payload);
  return bar;
}

function stopBars(): void {
  for (const bar of bars) if (bar.isActive) bar.stop();
}

/**
 * Tells how far a command came when it is interrupted; then the process ends by the signal, as others do.
 * Returns what takes this back.
 */
export function onInterrupt(tell: () => void = () => undefined): () => void {
  const signals = ['SIGINT', 'SIGTERM'] as const;
  const release = (): void => {
    for (const signal of signals) process.removeListener(signal, act);
  };
  const act = (signal: NodeJS.Signals): void => {
    release();
    stopBars();
    tell();
    process.kill(process.pid, signal);
  };
  for (const signal of signals) process.on(signal, act);
  return release;
}
