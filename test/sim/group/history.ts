/**
 * Records client operations and checks them for linearizability.
 *
 * The state machine is an append-only list of unique values, so no search is needed. A write takes
 * effect at its log index and a read at its applied index. Neither may lie below an index that any
 * client had seen before the operation began.
 *
 * This holds within one generation. A forced recovery starts a new history.
 */
import { EntryKind } from '../../../raft/index.js';
import type { Entry, LogIndex } from '../../../raft/index.js';
import type { Coverage } from '../coverage.js';

/** The outcome of a write, as far as its proposer can know. */
export type WriteOutcome = 'ok' | 'notApplied' | 'unknown';

/**
 * An operation in progress. `floor` is the highest index that any client had seen when it began.
 */
export interface Begun {
  readonly floor: LogIndex;
}

export interface BegunWrite extends Begun {
  readonly value: number;
}

export class History {
  private toldUpTo: LogIndex = 0;
  /** The last value issued, shared by all histories of a run so that values are unique. */
  private readonly values: { last: number };
  /**
   * The values that may appear in the log: those written in this generation or kept from an earlier
   * one.
   */
  private readonly possible = new Set<number>();
  private readonly acknowledged = new Map<number, LogIndex>();
  private readonly refuted = new Set<number>();
  private readonly coverage: Coverage;

  constructor(coverage: Coverage, values = { last: 0 }) {
    this.coverage = coverage;
    this.values = values;
  }

  /**
   * Starts the history of the next generation, which keeps only the survivor's log `kept`. Other
   * acknowledged entries are lost and must never reappear.
   */
  after(kept: readonly Entry[]): History {
    const next = new History(this.coverage, this.values);
    const found = new Map<number, LogIndex>();
    for (const { kind, data, index } of kept)
      if (kind === EntryKind.command) found.set(valueOf(data), index);
    for (const value of found.keys()) next.possible.add(value);
    for (const [value, index] of this.acknowledged) {
      if (found.get(value) === index) next.acknowledged.set(value, index);
      else this.coverage.count('acknowledged write lost by a recovery');
    }
    for (const value of this.refuted) if (!found.has(value)) next.refuted.add(value);
    next.toldUpTo = Math.min(this.toldUpTo, kept.length);
    return next;
  }

  beginWrite(): BegunWrite {
    const value = ++this.values.last;
    this.possible.add(value);
    return { floor: this.toldUpTo, value };
  }

  beginRead(): Begun {
    return { floor: this.toldUpTo };
  }

  get acknowledgedCount(): number {
    return this.acknowledged.size;
  }

  /** Records the outcome of a write. `index` is its log index if it was applied. */
  writeEnds(write: BegunWrite, outcome: WriteOutcome, index: LogIndex): void {
    switch (outcome) {
      case 'ok':
        this.coverage.count('write ok');
        if (index <= write.floor) {
          throw new Error(`write ${write.value} took effect at ${index}, before it began`);
        }
        this.acknowledged.set(write.value, index);
        this.told(index);
        return;
      case 'notApplied':
        this.coverage.count('write not applied');
        this.refuted.add(write.value);
        return;
      case 'unknown':
        this.coverage.count('write unknown');
    }
  }

  /** Records a read that was served from the state at `index`. */
  readEnds(read: Begun, index: LogIndex): void {
    if (index < read.floor) {
      throw new Error(`stale read: answered at ${index}, ${read.floor} was told before it began`);
    }
    this.told(index);
  }

  /** Checks the final log against all recorded outcomes. */
  check(applied: readonly Entry[]): void {
    const found = new Map<number, LogIndex>();
    for (const entry of applied) {
      if (entry.kind !== EntryKind.command) continue;
      const value = valueOf(entry.data);
      const other = found.get(value);
      if (other !== undefined) {
        throw new Error(`write ${value} is there twice, at ${other} and ${entry.index}`);
      }
      if (!this.possible.has(value))
        throw new Error(`write ${value} stands at ${entry.index}, and is of another generation`);
      found.set(value, entry.index);
    }
    for (const [value, index] of this.acknowledged) {
      if (found.get(value) !== index) {
        throw new Error(
          `lost write ${value}: ok at ${index}, found at ${found.get(value) ?? 'no'}`,
        );
      }
    }
    for (const value of this.refuted) {
      const index = found.get(value);
      if (index !== undefined) throw new Error(`write ${value} "not applied" stands at ${index}`);
    }
  }

  private told(index: LogIndex): void {
    if (index > this.toldUpTo) this.toldUpTo = index;
  }
}

/** The command that appends `value`, padded to `size` bytes if it is smaller. */
export function commandOf(value: number, size: number): Uint8Array {
  const bytes = new Uint8Array(Math.max(4, size));
  new DataView(bytes.buffer).setUint32(0, value);
  return bytes;
}

export function valueOf(command: Uint8Array): number {
  return new DataView(command.buffer, command.byteOffset).getUint32(0);
}
