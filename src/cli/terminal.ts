/**
 * Terminal handling: escapes control characters in untrusted text, and restores the cursor that a
 * progress bar has hidden, however the process exits.
 */
import { randomInt } from 'node:crypto';
import { createRequire } from 'node:module';
import { format } from 'node:util';
import type cliProgress from 'cli-progress';
import pc from 'picocolors';
import { endWithSignal, onStopSignal } from '../runtime/signals.js';

/**
 * Matches control characters other than tabs and line endings, and Unicode's bidirectional
 * overrides.
 */
const controlCharacters = /[\0-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]|\r(?!\n)/g;
/**
 * A random number that is inserted into this process's own ANSI colour codes, to tell them from
 * escape codes in user data. Users cannot predict the number, and terminals ignore it.
 */
const colourMarker = randomInt(100_000, 1_000_000);
const markedColourCodes = new RegExp(`\\x1b\\[${colourMarker};(?=\\d{1,2}m)`, 'g');
const controlCharactersExceptColours = new RegExp(
  `(?!${markedColourCodes.source})(?:${controlCharacters.source})`,
  'g',
);

type ColourFunction = (text: string) => string;

/**
 * Wraps colour functions so that their ANSI codes contain `colourMarker`. `escapeExceptColours`
 * leaves such codes intact.
 */
export function markColours(
  colours: Record<'bold' | 'cyan' | 'green' | 'red' | 'yellow', ColourFunction>,
): typeof colours {
  const mark = (colour: ColourFunction): ColourFunction => {
    const [open = '', close = ''] = colour(' ')
      .replaceAll('\x1b[', `\x1b[${colourMarker};`)
      .split(' ');
    return (text) => `${open}${text}${close}`;
  };
  const { bold, cyan, green, red, yellow } = colours;
  return {
    bold: mark(bold),
    cyan: mark(cyan),
    green: mark(green),
    red: mark(red),
    yellow: mark(yellow),
  };
}

/**
 * The colour functions for CLI output. They add no colour if the terminal or the user's environment
 * disables it.
 */
export const paint = markColours(pc);

function escapeCharacter(control: string): string {
  const code = control.charCodeAt(0);
  return code < 256
    ? `\\x${code.toString(16).padStart(2, '0')}`
    : `\\u${code.toString(16).padStart(4, '0')}`;
}

/**
 * Escapes control characters in user data or server messages, so that a key cannot clear the screen
 * or hide later output. Not used for raw or JSON output.
 */
export function escapeControls(text: string): string {
  return text.replaceAll(controlCharacters, escapeCharacter);
}

/** Escapes line endings too, so that a name cannot pass for a further line of the output. */
export function escapeToOneLine(text: string): string {
  return escapeControls(text.replaceAll('\r', escapeCharacter).replaceAll('\n', '\\n'));
}

/** Escapes control characters, but preserves the colour codes that `paint` has added. */
export function escapeExceptColours(text: string): string {
  return text.replaceAll(controlCharactersExceptColours, escapeCharacter);
}

/**
 * Escapes the control characters that JSON allows unescaped. The result parses to the same value.
 */
export function escapeJsonControls(json: string): string {
  return json.replaceAll(
    controlCharacters,
    (control) => `\\u${control.charCodeAt(0).toString(16).padStart(4, '0')}`,
  );
}

/**
 * Patches console.error, and console.log on a terminal, to escape control characters. Piped output
 * stays unchanged, so scripts get the stored bytes.
 */
export function installConsoleEscaping(): void {
  for (const name of ['log', 'error'] as const) {
    const print = console[name].bind(console);
    const shouldEscape = name === 'error' || process.stdout.isTTY;
    console[name] = (...values: unknown[]) => {
      const text = format(...values);
      print(
        '%s',
        (shouldEscape ? escapeExceptColours(text) : text).replaceAll(markedColourCodes, '\x1b['),
      );
    };
  }
}

/** The progress bars that were started. Each hides the cursor until it is stopped. */
const startedProgressBars = new Set<cliProgress.SingleBar>();

export function startProgressBar(
  total: number,
  options: cliProgress.Options,
  payload: object = {},
): cliProgress.SingleBar {
  const { SingleBar, Presets } = loadProgressBars();
  const bar = new SingleBar({ hideCursor: true, ...options }, Presets.shades_classic);
  if (startedProgressBars.size === 0) process.once('exit', stopProgressBars);
  // If the command has its own SIGINT handler, that handler exits cleanly, and the `exit` listener
  // stops the bars.
  if (process.listenerCount('SIGINT') === 0) onInterrupt();
  startedProgressBars.add(bar);
  bar.start(total, 0, payload);
  return bar;
}

function stopProgressBars(): void {
  for (const bar of startedProgressBars) if (bar.isActive) bar.stop();
}

/**
 * On a stop signal, stops the progress bars, calls `report`, and ends the process with the same
 * signal. Returns a function that removes the handlers.
 */
export function onInterrupt(report: () => void = () => undefined): () => void {
  const stopListening = onStopSignal((signal) => {
    stopListening();
    stopProgressBars();
    report();
    endWithSignal(signal);
  });
  return stopListening;
}

/** The library is loaded on first use, because most commands show no progress bar and the import costs startup time. */
export function loadProgressBars(): typeof cliProgress {
  return createRequire(import.meta.url)('cli-progress') as typeof cliProgress;
}
