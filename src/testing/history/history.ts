/**
 * Defines a history: the operations of all clients with their results, stored as JSON lines in the
 * order of their returns. All timestamps come from one clock, in the process that runs the clients.
 *
 * The statuses are those of Jepsen:
 * - `ok`: the operation took effect exactly once, between its call and its return.
 * - `fail`: the operation certainly had no effect and returned no data.
 * - `info`: the outcome is unknown, as after a timeout. The operation may take effect at any time
 *   after its call, or never.
 */
import { createReadStream, writeFileSync } from 'node:fs';

export const operationNames = [
  'read',
  'write',
  'cas',
  'append',
  'pop',
  'add',
  'transfer',
  'scan',
  'change',
  'watch',
  'lock',
  'unlock',
  'renew',
  'probe',
  'txn',
] as const;
const operationStatuses = ['ok', 'fail', 'info'] as const;

export type OperationName = (typeof operationNames)[number];
export type OperationStatus = (typeof operationStatuses)[number];

/**
 * One operation of a history. The meaning of `value` and `output` depends on `op`:
 * - read: `output` is the key's value, null if it is absent, or an array for a list or set.
 * - write: `value` is the new value, or null to delete.
 * - cas: `value` replaces `expected`, and `output` says whether it did.
 * - append: `value` is a unique element.
 * - pop: `output` is the removed element, or null.
 * - add: `value` is a counter's increment or a set's element, and `output` may be the new sum.
 * - transfer: `value` is {from, to, amount}, and `output` says whether the transfer was applied.
 * - scan: `output` holds [key, value] pairs, or {account: balance}.
 * - change: a put or delete whose `output` is the new revision, or null if it was not applied.
 * - watch: `output` is what a watcher did or received.
 * - lock, unlock: the fencing token is the `output` of the first, and the `value` of the second.
 * - renew, probe: `output` says whether the lease existed. The `value` of a renewal is the TTL.
 * - txn: `value` lists appends and reads of several keys, and `output` adds what they read (TxnStep).
 */
export interface Operation {
  readonly client: number;
  readonly op: OperationName;
  readonly key: string;
  readonly value?: unknown;
  /** The value that a compare-and-swap expects to find. */
  readonly expected?: unknown;
  readonly output?: unknown;
  /** The time of the call, in nanoseconds since recording began. */
  readonly callNs: number;
  /**
   * The time of the return, on the same clock. For the status `info`, this is when the client gave
   * up.
   */
  readonly returnNs: number;
  readonly status: OperationStatus;
  readonly error?: string;
}

/** Records one fault, from its injection until it has healed. */
export interface FaultSpan {
  /** The name of the fault's source, such as `partition` or `kill`. */
  readonly nemesis: string;
  /** Describes the fault, such as "pause (SIGSTOP)". */
  readonly what: string;
  /** Names the affected nodes, links or groups. */
  readonly target: string;
  /** The time of the injection, in nanoseconds since recording began. */
  readonly fromNs: number;
  /** The time at which the fault had healed, on the same clock. */
  readonly toNs: number;
  readonly hadEffect: boolean;
}

export interface Verdict {
  /** The name of the check that gave this verdict. */
  readonly checker: string;
  /**
   * The value `unknown` means that the search reached its time or memory limit. That is not a pass.
   */
  readonly valid: true | false | 'unknown';
  /** The number of operations that were checked. */
  readonly checked: number;
  /** The duration of the check, in milliseconds. */
  readonly ms: number;
  /**
   * The lines of a counterexample, or the reason why the search gave up. A pass has at most a
   * summary.
   */
  readonly details: readonly string[];
}

export function formatHistoryLine(operation: Operation): string {
  return `${JSON.stringify(operation)}\n`;
}

export function writeHistory(file: string, operations: Iterable<Operation>): void {
  writeFileSync(file, [...operations].map(formatHistoryLine).join(''));
}

/**
 * Loads a history from a file of JSON lines. Throws a RangeError with the line number if a line is
 * not an operation.
 */
export async function readHistory(file: string): Promise<readonly Operation[]> {
  const operations: Operation[] = [];
  const take = (line: string): void => {
    if (line !== '') operations.push(parseOperation(line, operations.length + 1));
  };
  // `node:readline` is not used, because from Node 24 on it also splits at U+2028, which values may
  // contain.
  let rest = '';
  for await (const piece of createReadStream(file, 'utf8')) {
    const lines = `${rest}${String(piece)}`.split('\n');
    rest = lines.pop() ?? '';
    lines.forEach(take);
  }
  take(rest);
  return operations;
}

function parseOperation(line: string, number: number): Operation {
  const parsed: unknown = parseJson(line, number);
  if (!isOperation(parsed)) throw new RangeError(`line ${number} is not an operation: ${line}`);
  return parsed;
}

function parseJson(line: string, number: number): unknown {
  try {
    return JSON.parse(line);
  } catch (error) {
    throw new RangeError(`line ${number} is not JSON: ${line.slice(0, 100)}`, { cause: error });
  }
}

export function isOperation(value: unknown): value is Operation {
  if (typeof value !== 'object' || value === null) return false;
  const { client, op, key, callNs, returnNs, status } = value as Partial<Operation>;
  return (
    Number.isSafeInteger(client) &&
    operationNames.some((name) => name === op) &&
    typeof key === 'string' &&
    typeof callNs === 'number' &&
    typeof returnNs === 'number' &&
    callNs <= returnNs &&
    operationStatuses.some((name) => name === status)
  );
}
