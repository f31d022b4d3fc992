/**
 * The clients that wait for one member: proposals by log index and term, and reads by read index.
 * Each is notified exactly once.
 */
import type { EntryId, LogIndex, ReadState, Term } from '../../../raft/index.js';
import type { WriteOutcome } from './history.js';

/** Receives the outcome of a write, and its log index if the outcome is `ok`. */
export type WriteEnd = (outcome: WriteOutcome, index: LogIndex) => void;

/** Receives the index at which a read was served, or undefined if it was rejected. */
export type ReadEnd = (index: LogIndex | undefined) => void;

interface WaitingRead {
  readonly index: LogIndex;
  /** For a lease read, the term in which the lease must still hold at the reply. */
  readonly leaseTerm: Term | undefined;
  readonly end: ReadEnd;
}

export class WaitingClients {
  private readonly writes = new Map<LogIndex, { readonly term: Term; readonly end: WriteEnd }[]>();
  private readonly asked = new Map<string, ReadEnd>();
  private reads: WaitingRead[] = [];

  /** Registers a proposal that was appended at the given index and term. */
  awaitEntry(place: EntryId, end: WriteEnd): void {
    const others = this.writes.get(place.index);
    if (others === undefined) this.writes.set(place.index, [{ term: place.term, end }]);
    else others.push({ term: place.term, end });
  }

  /**
   * Resolves the proposals for an applied index, including those that another entry has replaced.
   */
  applied(place: EntryId): void {
    const waiters = this.writes.get(place.index);
    if (waiters === undefined) return;
    this.writes.delete(place.index);
    for (const { term, end } of waiters) {
      if (term === place.term) end('ok', place.index);
      else end('notApplied', place.index);
    }
  }

  /**
   * Resolves the proposals up to `index` as unknown, because an installed snapshot hides their
   * outcome.
   */
  installed(index: LogIndex): void {
    for (const [at, waiters] of this.writes) {
      if (at > index) continue;
      this.writes.delete(at);
      for (const { end } of waiters) end('unknown', at);
    }
  }

  /** Registers a read whose read index was requested under this context. */
  awaitContext(context: string, end: ReadEnd): void {
    this.asked.set(context, end);
  }

  awaitApplied(read: WaitingRead): void {
    this.reads.push(read);
  }

  /** Records the read index, or the rejection, that the core returned for a context. */
  released(state: ReadState): void {
    const end = this.asked.get(state.context);
    if (end === undefined) throw new Error(`read ${state.context} answered twice or never asked`);
    this.asked.delete(state.context);
    if (state.index === undefined) end(undefined);
    else this.reads.push({ index: state.index, leaseTerm: undefined, end });
  }

  /**
   * Serves the reads up to the applied index. Returns how many were rejected because their lease
   * expired.
   */
  answer(appliedIndex: LogIndex, leaseValid: (term: Term) => boolean): number {
    if (this.reads.length === 0) return 0;
    const due = this.reads.filter((read) => read.index <= appliedIndex);
    if (due.length === 0) return 0;
    this.reads = this.reads.filter((read) => read.index > appliedIndex);
    let leasesLost = 0;
    for (const read of due) {
      const valid = read.leaseTerm === undefined || leaseValid(read.leaseTerm);
      if (!valid) leasesLost++;
      read.end(valid ? appliedIndex : undefined);
    }
    return leasesLost;
  }

  /** Abandons all waiting clients, because the process has died. */
  abandon(): void {
    const writes = [...this.writes.entries()];
    const reads = [...this.asked.values(), ...this.reads.map((read) => read.end)];
    this.writes.clear();
    this.asked.clear();
    this.reads = [];
    for (const [index, waiters] of writes) for (const { end } of waiters) end('unknown', index);
    for (const end of reads) end(undefined);
  }
}
