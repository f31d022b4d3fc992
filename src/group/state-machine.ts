/**
 * What a Raft group needs of its state machine. `shard` and `meta` implement it; `group` knows
 * nothing else about them.
 *
 * Deterministic: what `apply` writes and returns depends on the entries and the state before, never
 * on a clock, on configuration or on the node (R41). A rejected command is a result; a throw out of
 * `apply` is a bug and stops the node.
 */
import type { Entry } from '../../raft/index.js';
import type { EngineBatch, KeyRange } from '../../storage/index.js';
import type { ClockRange } from './clock-range.js';

export interface Applied<R> {
  /** One result per entry, in order. */
  readonly results: readonly R[];
  /** Ranges to drop once the batch is written (rule D26: clears are not part of a batch). */
  readonly clears: readonly KeyRange[];
}

/**
 * Whether the proposer has room for a value of so many bytes, which `part` of its result would bring. So results
 * differ between replicas; what is written must not.
 */
export type ResultBudget = (part: number, bytes: number) => boolean;

export interface StateMachine<R> {
  /** All keys of this replica in the engine lie in this range; snapshots carry just these. */
  readonly range: KeyRange;
  /** (Re)builds every cache from the engine: at start, and after a snapshot was installed (D15). */
  load(): Promise<void>;
  /**
   * Applies committed commands in order and puts their writes into `batch`; the applier adds the
   * applied index to the same batch and writes it. Reads see the engine and the batch so far. The
   * next call comes only after the batch was written. Long work waits for `nextTick` every few
   * milliseconds, so that other groups and this one's heartbeats go on. `getResultBudget`: for the result of a command.
   */
  apply(
    commands: readonly Entry[],
    batch: EngineBatch,
    nextTick: () => Promise<void>,
    getResultBudget: (command: Entry) => ResultBudget,
  ): Promise<Applied<R>>;
  /** The batch of the last `apply` is in the engine: what readers may see moves on, with the data. */
  onWritten(): void;
  /** The command wants the hash of the state right behind it to be taken (applying it does nothing). */
  isHashRequest(command: Uint8Array): boolean;
  /** What users would count, as of `written`; 0 where there is nothing to count. */
  readonly keys: number;
  /** Leadership came or went: only a leader proposes on its own (expiry, log time). */
  onLeadership(leadership: Leadership): void;
}

export interface Leadership {
  readonly leading: boolean;
  /** Reads the wall clocks of the group's current voters (rule D70). */
  readonly readClocks: () => ClockRange;
  /** Proposes the first command of a new leader, which answers no read before that is applied. */
  readonly proposeFirstCommand?: (command: Uint8Array) => void;
}
