/**
 * Terminal handling: escapes control characters in untrusted text, and restores the cursor that a
 * progress bar has hidden, however the process exits.
 */
import { randomInt } from 'node:crypto';
import { createRequire } from 'node:module';
import { format } from 'node:util';
import type cliProgress from 'cli-progress';
import pc from 'picocolors';

/**
 * Matches control characters other than tabs and line endings, and Unicode's bidirectional
 * overrides.
 */
const controls = /[\0-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]|\r(?!\n)/g;
/**
 * A random number that marks this process's own colour codes. User data cannot predict it, and
 * terminals ignore it.
 */
const ownNumber = randomInt(100_000, 1_000_000);
const ownCodes = new RegExp(`\\x1b\\[${ownNumber};(?=\\d{1,2}m)`, 'g');
const controlsButOwnCodes = new RegExp(`(?!${ownCodes.source})(?:${controls.source})`, 'g');

type Pen = (text: string) => string;

/**
 * Wraps colour functions so that their escape codes are marked as our own, which
 * `escapeExceptColours` preserves.
 */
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

/**
 * The colour functions for CLI output. They add no colour if the terminal or the user's environment
 * disables it.
 */
export const paint = ownPens(pc);

function escaped(control: string): string {
  const code = control.charCodeAt(0);
  return code < 256
    ? `\\x${code.toString(16).padStart(2, '0')}`
    : `\\u${code.toString(16).padStart(4, '0')}`;
}

/**
 * Escapes control characters in user data or server messages, so that a key cannot clear the screen
 * or hide later output. Not used for raw or JSON output.
 */
export function visible(text: string): string {
  return text.replaceAll(controls, escaped);
}

/** Escapes control characters, but preserves the colour codes that `paint` has added. */
export function visibleInColour(text: string): string {
  return text.replaceAll(controlsButOwnCodes, escaped);
}

/**
 * Escapes the control characters that JSON allows unescaped. The result parses to the same value.
 */
export function visibleJson(json: string): string {
  return json.replaceAll(
    controls,
    (control) => `\\u${control.charCodeAt(0).toString(16).padStart(4, '0')}`,
  );
}

/**
 * Patches console.error, and console.log on a terminal, to escape control characters. Piped output
 * stays unchanged, so scripts get the stored bytes.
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

/** The progress bars that were started. Each hides the cursor until it is stopped. */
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
  // An existing SIGINT handler shuts down cleanly, and the `exit` listener then stops the bars.
  if (process.listenerCount('SIGINT') === 0) onInterrupt();
  bars.add(bar);
  bar.start(total, 0, payload);
  return bar;
}

function stopBars(): void {
  for (const bar of bars) if (bar.isActive) bar.stop();
}

/**
 * On SIGINT or SIGTERM, stops the progress bars, calls `report`, and terminates the process with
 * the same signal. Returns a function that removes the handlers.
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
