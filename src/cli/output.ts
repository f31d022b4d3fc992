/** The output of the CLI: tables, JSON, error messages and exit codes. */
import { createRequire } from 'node:module';
import type CliTable from 'cli-table3';
import type { KeyValueMessage } from '../../proto/messages.js';
import { Unhealthy, UsageError } from '../runtime/command-errors.js';
import { UnsupportedPlatform } from '../config/host-platform.js';
import { KvError, messageOf } from '../runtime/errors.js';
import {
  paint,
  escapeControls,
  escapeExceptColours,
  escapeJsonControls,
  escapeToOneLine,
} from './terminal.js';

export { countNoun, formatBytes, formatCount, formatDuration } from '../overview/format.js';

/** The exit codes that all commands share. */
export const ExitCode = { ok: 0, error: 1, usage: 2, unhealthy: 3, unknownOutcome: 4 } as const;

export type OutputFormat = 'table' | 'json';

export { Unhealthy, UsageError };

export function printTable(head: readonly string[], rows: readonly (readonly string[])[]): void {
  console.log(formatTable(head, rows));
}

export function formatTable(head: readonly string[], rows: readonly (readonly string[])[]): string {
  // Loaded on first use, because most commands print no table and the import costs startup time.
  const Table = createRequire(import.meta.url)('cli-table3') as typeof CliTable;
  const table = new Table({
    head: head.map((title) => paint.bold(title)),
    style: { head: [], border: [], compact: true },
    chars: {
      top: '',
      'top-mid': '',
      'top-left': '',
      'top-right': '',
      bottom: '',
      'bottom-mid': '',
      'bottom-left': '',
      'bottom-right': '',
      left: '',
      'left-mid': '',
      mid: '',
      'mid-mid': '',
      right: '',
      'right-mid': '',
      middle: ' ',
    },
  });
  for (const row of rows) table.push(row.map(escapeExceptColours));
  return table.toString();
}

export function printJson(value: unknown): void {
  const json = JSON.stringify(toPlainObject(value));
  process.stdout.write(`${process.stdout.isTTY ? escapeJsonControls(json) : json}\n`);
}

/**
 * Copies decoded protobuf messages to plain objects. JSON.stringify would omit fields with default
 * values, which live in the prototype. Protobuf's own `$` properties are skipped.
 */
function toPlainObject(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(toPlainObject);
  if (typeof value !== 'object' || value === null) return value;
  const fields: Record<string, unknown> = {};
  for (const name in value) {
    const field: unknown = Reflect.get(value, name);
    if (typeof field !== 'function' && !name.startsWith('$')) fields[name] = toPlainObject(field);
  }
  return fields;
}

/**
 * Returns the JSON field `name` for valid UTF-8, and otherwise the field `name_base64`. Dumps and
 * JSON output use this form.
 */
export function encodeBytesField(name: string, bytes: Uint8Array): Record<string, string> {
  const text = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength).toString('utf8');
  if (Buffer.from(text, 'utf8').equals(bytes)) return { [name]: text };
  return { [`${name}_base64`]: Buffer.from(bytes).toString('base64') };
}

/**
 * Formats bytes as text, or as `base64:...` if they are not UTF-8. Control characters are escaped
 * only on a terminal.
 */
export function formatTextOrBase64(bytes: Uint8Array): string {
  const shown = encodeBytesField('x', bytes);
  const text = shown['x'] ?? `base64:${shown['x_base64'] ?? ''}`;
  return process.stdout.isTTY ? escapeControls(text) : text;
}

/** Formats a key or value for output that has one item on each line. */
export function formatOneLine(bytes: Uint8Array): string {
  return escapeToOneLine(formatTextOrBase64(bytes));
}

/** Converts a key and its value to the JSON object that `get`, `scan` and `txn` print. */
export function formatKeyValueJson(kv: KeyValueMessage, keysOnly = false): Record<string, unknown> {
  return {
    ...encodeBytesField('key', kv.key),
    ...(keysOnly ? {} : encodeBytesField('value', kv.value)),
    revision: kv.revision,
    ...(kv.expiresAtMs > 0 ? { expires_at_ms: kv.expiresAtMs } : {}),
  };
}

/** Prints an error without a stack trace, and returns the matching exit code. */
export function reportError(error: unknown, outputFormat: OutputFormat = 'table'): number {
  if (outputFormat === 'json') {
    const message = messageOf(error);
    const { code, outcome } =
      error instanceof KvError ? error : { code: null, outcome: 'notApplied' };
    printJson({ error: { code, outcome, message } });
  } else {
    console.error(`${paint.red('error')}: ${escapeControls(describeError(error))}`);
  }
  if (error instanceof KvError)
    return error.outcome === 'unknown' ? ExitCode.unknownOutcome : ExitCode.error;
  if (error instanceof UsageError || error instanceof UnsupportedPlatform) return ExitCode.usage;
  return error instanceof Unhealthy ? ExitCode.unhealthy : ExitCode.error;
}

export function printWarning(line: string): void {
  console.error(`warning: ${line}`);
}

function describeError(error: unknown): string {
  if (error instanceof KvError) {
    const { code, message, fields, outcome } = error;
    const remedy = message.includes('ECONNREFUSED')
      ? ': no node listens there: start it, or name another one with --endpoints'
      : '';
    if (fields.isRead === true) return `${message}${remedy} [${code}]`;
    const applied =
      outcome === 'unknown' ? 'the write may have been applied' : 'nothing was applied';
    return `${message}${remedy} [${code}; ${applied}]`;
  }
  return messageOf(error);
}
