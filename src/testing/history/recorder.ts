/** Records the operations of concurrent clients as a history, with timestamps from one monotonic clock. */
import { createWriteStream, openSync, type WriteStream } from 'node:fs';
import { finished } from 'node:stream/promises';
import { z } from 'zod';
import type { KvError } from '../../runtime/errors.js';
import { parseArgument } from '../arguments.js';
import {
  formatHistoryLine,
  operationNames,
  type Operation,
  type OperationName,
} from './history.js';

/** The part of an operation that is known before it runs. */
export interface Invocation {
  readonly client: number;
  readonly op: OperationName;
  readonly key: string;
  readonly value?: unknown;
  /** The value that a compare-and-swap expects to find. */
  readonly expected?: unknown;
}

export interface RecorderOptions {
  /** Also writes each operation to this file, as one line of JSON. */
  readonly file?: string;
}

/** Thrown by a recorded function to state that its operation certainly had no effect. */
export class NotAppliedError extends Error {
  override readonly name = 'NotAppliedError';
}

const optionsSchema = z.strictObject({ file: z.string().optional() });
const invocationSchema = z.strictObject({
  client: z.int(),
  op: z.enum(operationNames),
  key: z.string(),
  value: z.unknown().optional(),
  expected: z.unknown().optional(),
});

export class HistoryRecorder {
  /** The finished operations, in the order in which they returned. */
  readonly history: Operation[] = [];
  private readonly file: WriteStream | undefined;
  private readonly startedAt = process.hrtime.bigint();

  constructor(options: RecorderOptions = {}) {
    const { file } = parseArgument('HistoryRecorder', optionsSchema, options);
    if (file !== undefined) this.file = createWriteStream(file, { fd: openSync(file, 'w') });
  }

  /** Returns the nanoseconds since the recorder was created. */
  nowNs(): number {
    return Number(process.hrtime.bigint() - this.startedAt);
  }

  /**
   * Runs `execute` and records its result as the operation's output. Resolves with undefined if it
   * fails with KvError or NotAppliedError. Any other error may be a bug in the test, so it is recorded
   * and then rethrown.
   */
  async record<T>(invocation: Invocation, execute: () => Promise<T>): Promise<T | undefined> {
    parseArgument('record', invocationSchema, invocation);
    const callNs = this.nowNs();
    let output: T;
    try {
      output = await execute();
    } catch (error) {
      const status = classifyFailure(error, invocation.op);
      const message = isKvError(error) ? `${error.code}: ${error.message}` : String(error);
      this.add({ ...invocation, callNs, returnNs: this.nowNs(), status, error: message });
      if (isKvError(error) || error instanceof NotAppliedError) return undefined;
      throw error;
    }
    const returnNs = this.nowNs();
    // No model reads the reply to a write, and it would clutter counterexamples.
    const hasOutput = output !== undefined && invocation.op !== 'write';
    this.add({ ...invocation, ...(hasOutput && { output }), callNs, returnNs, status: 'ok' });
    return output;
  }

  /** Flushes and closes the history file, if there is one. */
  async close(): Promise<void> {
    if (this.file !== undefined) await finished(this.file.end());
  }

  private add(operation: Operation): void {
    this.history.push(operation);
    this.file?.write(formatHistoryLine(operation));
  }
}

/** Compares the name, because the package `quorate-client` has its own copy of the class. */
function isKvError(error: unknown): error is KvError {
  return typeof error === 'object' && error !== null && (error as Error).name === 'KvError';
}

const readingOperations: ReadonlySet<OperationName> = new Set(['read', 'scan', 'watch', 'probe']);

/** A failed read changes nothing. A failed write may still take effect, unless its error rules that out. */
function classifyFailure(error: unknown, op: OperationName): 'fail' | 'info' {
  if (readingOperations.has(op) || error instanceof NotAppliedError) return 'fail';
  return isKvError(error) && error.outcome === 'notApplied' ? 'fail' : 'info';
}
