/**
 * An append-only state machine. Each command is stored under the next sequence number, so a
 * duplicated, skipped or reordered command stays visible in the data.
 */
import { stateMachineKey, stateMachineRange, toKeyText } from '../../storage/index.js';
import type { Engine, EngineBatch, KeyRange } from '../../storage/index.js';
import type { Entry } from '../../raft/index.js';
import type {
  Applied,
  AwaitTask,
  Leadership,
  StateMachine,
} from '../../src/group/state-machine.js';
import { readAllPairs } from '../support/engine-pairs.js';

export interface LedgerResult {
  /** Number of commands applied up to this one. */
  readonly number: number;
  readonly text: string;
}

const numberDigits = 9;
const numberOf = (number: number): string => String(number).padStart(numberDigits, '0');

export class Ledger implements StateMachine<LedgerResult> {
  readonly range: KeyRange;
  readonly leaderships: Leadership[] = [];
  /** The number of stored commands. This cached value is rebuilt after a snapshot install. */
  length = 0;
  private pending = 0;
  /** The command that a new leader proposes first. */
  opening: string | undefined;
  /** Called before a batch is applied. A test may make it wait or throw. */
  onApply: (
    commands: readonly Entry[],
    nextTurn: () => Promise<void>,
    awaitTask: AwaitTask,
  ) => Promise<void> = () => Promise.resolve();
  private readonly engine: Engine;
  private readonly prefix: Uint8Array;

  constructor(engine: Engine, prefix: Uint8Array) {
    this.engine = engine;
    this.prefix = prefix;
    this.range = stateMachineRange(prefix);
  }

  async load(): Promise<void> {
    const iterator = this.engine.iterate({ ...this.range, reverse: true, pageBytesMax: 1 });
    const [last] = await iterator.next().finally(() => iterator.close());
    this.length = last === undefined ? 0 : Number(toKeyText(last.key.subarray(-numberDigits)));
    this.pending = this.length;
  }

  async apply(
    commands: readonly Entry[],
    batch: EngineBatch,
    nextTurn: () => Promise<void>,
    _getResultBudget: unknown,
    awaitTask: AwaitTask,
  ): Promise<Applied<LedgerResult>> {
    await this.onApply(commands, nextTurn, awaitTask);
    const results = commands.map((command) => {
      this.pending++;
      batch.put(stateMachineKey(this.prefix, numberOf(this.pending)), command.data);
      return { number: this.pending, text: Buffer.from(command.data).toString() };
    });
    return { results, clears: [] };
  }

  onWritten(): void {
    this.length = this.pending;
  }

  isHashRequest(command: Uint8Array): boolean {
    return Buffer.from(command).toString() === 'hash';
  }

  get keys(): number {
    return this.length;
  }

  onLeadership(leadership: Leadership): void {
    this.leaderships.push(leadership);
    if (leadership.leading && this.opening !== undefined)
      leadership.proposeFirstCommand?.(Buffer.from(this.opening));
  }

  /** All commands in the order in which they were applied. */
  async texts(): Promise<readonly string[]> {
    const pairs = await readAllPairs(this.engine, this.range);
    return pairs.map(({ value }) => Buffer.from(value).toString());
  }
}
