/**
 * Reads that wait for a read index, and then for the state machine to reach it.
 *
 * All reads of a turn share one context. A context is never used again, also not for a retry (rule
 * D08, R30): it begins with 8 bytes drawn at every start of the node.
 */
import type { LogIndex, RawNode } from '../../raft/index.js';
import type { ReadOutcome } from './group.js';

export type ReadDone = (outcome: ReadOutcome) => void;

interface WaitingRead {
  readonly lease: boolean;
  readonly done: ReadDone;
  /** Tick after which it is not asked for again. */
  readonly untilTick: number;
  /** Monotonic ms at which it came, or a little earlier: what it sees is at least as new. */
  readonly sinceMs: number;
}

interface ConfirmedReads {
  readonly index: LogIndex;
  readonly reads: WaitingRead[];
  readonly isLeaseValid: () => boolean;
}

const alwaysValid = (): boolean => true;

export interface ReadsOptions {
  readonly node: RawNode;
  /** Drawn at each start, so that no context of an earlier one can come again. */
  readonly contextPrefix: string;
  readonly queueLengthMax: number;
  /** Ticks for which a read is repeated while the group has no leader. */
  readonly retryTicks: number;
  readonly now: () => { readonly tick: number; readonly monotonicMs: number };
  /** Ages the lease by the time that passed without ticks; before every use of a lease. */
  readonly accountTime: () => void;
  /** A read that came at this monotonic time has seen everything up to it. */
  readonly onFresh: (sinceMs: number) => void;
}

export class Reads {
  private queued: WaitingRead[] = [];
  private queuedAt: ReturnType<ReadsOptions['now']> | undefined;
  private readonly inFlight = new Map<string, WaitingRead[]>();
  /** Confirmed, waiting for the applied index; in order of arrival. */
  private confirmed: ConfirmedReads[] = [];
  private waitingLength = 0;
  private contextCount = 0;
  private readonly options: ReadsOptions;
  rounds = 0;
  /** Reads taken, since the start. */
  acceptedCount = 0;

  constructor(options: ReadsOptions) {
    this.options = options;
  }

  get length(): number {
    return this.waitingLength;
  }

  add(lease: boolean, done: ReadDone): void {
    if (this.waitingLength >= this.options.queueLengthMax) {
      queueMicrotask(() => {
        done({ kind: 'notReady', reason: 'overloaded' });
      });
      return;
    }
    // One look at the clock serves all reads of a turn.
    const { tick, monotonicMs } = (this.queuedAt ??= this.options.now());
    this.waitingLength++;
    this.acceptedCount++;
    this.queued.push({
      lease,
      done,
      untilTick: tick + this.options.retryTicks,
      sinceMs: monotonicMs,
    });
  }

  get hasQueued(): boolean {
    return this.queued.length > 0;
  }

  /** Asks for everything gathered; called once a turn, before `ready()`. */
  requestReadIndexes(): void {
    this.queuedAt = undefined;
    if (this.queued.length === 0) return;
    const reads = this.queued;
    this.queued = [];
    const withLease = reads.filter((read) => read.lease);
    if (withLease.length > 0) this.requestReadIndex(withLease, true);
    if (withLease.length < reads.length)
      this.requestReadIndex(
        reads.filter((read) => !read.lease),
        false,
      );
  }

  private requestReadIndex(reads: WaitingRead[], lease: boolean): void {
    const { node, accountTime } = this.options;
    const context = `${this.options.contextPrefix}-${++this.contextCount}`;
    if (lease) accountTime();
    const verdict = node.readIndex(context, lease);
    switch (verdict.kind) {
      case 'pending':
        this.rounds++;
        this.inFlight.set(context, reads);
        break;
      case 'lease': {
        const { index, term } = verdict;
        const isLeaseValid = (): boolean => {
          accountTime();
          return node.leaseValid(term);
        };
        this.confirmed.push({ index, reads, isLeaseValid });
        break;
      }
      case 'notLeader':
      case 'refused':
        // Asked again at the next tick, until patience ends.
        this.retry(reads);
        break;
    }
  }

  /** A read state of the core: confirmed at `index`, or refused. */
  onReadIndex(context: string, index: LogIndex | undefined): void {
    const reads = this.inFlight.get(context);
    if (reads === undefined) return;
    this.inFlight.delete(context);
    if (index === undefined) this.retry(reads);
    else this.confirmed.push({ index, reads, isLeaseValid: alwaysValid });
  }

  private readonly toRetry: WaitingRead[] = [];

  private retry(reads: readonly WaitingRead[]): void {
    for (const read of reads) this.toRetry.push(read);
  }

  /** Gathers the refused ones again, under a new context; gives up on those out of patience. */
  tick(now: number): void {
    for (const read of this.toRetry.splice(0)) {
      if (now < read.untilTick) this.queued.push(read);
      else this.finish(read, { kind: 'notReady', reason: 'noQuorum' });
    }
  }

  /** The state machine has applied the log up to the index `applied`. */
  onApplied(applied: LogIndex): void {
    if (this.confirmed.length === 0) return;
    const ready = this.confirmed.filter((each) => each.index <= applied);
    if (ready.length === 0) return;
    this.confirmed = this.confirmed.filter((each) => each.index > applied);
    for (const { index, reads, isLeaseValid } of ready) {
      this.options.onFresh(reads[0]?.sinceMs ?? 0);
      const outcome = { kind: 'ready', index, isLeaseValid } as const;
      // Emptied, because old tables of `asked` keep the list until a full garbage collection.
      for (const read of reads.splice(0)) this.finish(read, outcome);
    }
  }

  failAll(reason: 'closed' | 'restoring'): void {
    const all = [
      ...this.queued.splice(0),
      ...this.toRetry.splice(0),
      ...[...this.inFlight.values()].flat(),
      ...this.confirmed.flatMap(({ reads }) => reads),
    ];
    this.inFlight.clear();
    this.confirmed = [];
    for (const read of all) this.finish(read, { kind: 'notReady', reason });
  }

  private finish(read: WaitingRead, outcome: ReadOutcome): void {
    this.waitingLength--;
    read.done(outcome);
  }
}
