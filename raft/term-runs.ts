/**
 * A run-length encoding of the terms in a log, which gives the term of any index without I/O.
 *
 * Invariant: runs ascend strictly in `from` and in `term`. The first run covers the index before the log's
 * first entry (the snapshot index), and the last run extends to the last index.
 *
 * Terms never decrease along a log, so a billion entries from a hundred leaders need a hundred runs.
 * Consistency checks and votes therefore never read the disk.
 */
import { assert } from './assert.js';
import type { LogIndex, Term, TermRun } from './types.js';

/** Maps log indexes to terms. The caller checks bounds, because the runs do not record where the log ends. */
export class TermRuns {
  private readonly runs: TermRun[];

  /** Copies `runs`, which must be ascending. Throws RaftInvariantError if it is empty. */
  constructor(runs: readonly TermRun[]) {
    assert(runs.length > 0, () => 'term runs: the run of the snapshot index is missing');
    this.runs = [...runs];
  }

  get lastTerm(): Term {
    return this.lastRun().term;
  }

  /**
   * Returns the term at `index`. Throws RangeError below the first run. Beyond the end of the log it returns
   * the last term, so the caller must check that bound.
   */
  at(index: LogIndex): Term {
    // Search backwards, because nearly all lookups are in the last run or two.
    for (let n = this.runs.length - 1; n >= 0; n--) {
      const run = this.runs[n];
      if (run !== undefined && run.from <= index) return run.term;
    }
    throw new RangeError(`term runs: index ${index} lies before the first run`);
  }

  /** Returns the first index that has the same term as `index`. */
  findRunStart(index: LogIndex): LogIndex {
    for (let n = this.runs.length - 1; n >= 0; n--) {
      const run = this.runs[n];
      if (run !== undefined && run.from <= index) return run.from;
    }
    throw new RangeError(`term runs: index ${index} lies before the first run`);
  }

  /** Records the term of a newly appended entry. Only a change of term adds a run. */
  append(index: LogIndex, term: Term): void {
    const last = this.lastRun();
    assert(
      term >= last.term,
      () => `terms must not decrease along a log: ${term} after ${last.term}`,
    );
    if (term > last.term) this.runs.push({ from: index, term });
  }

  /** Removes the runs that start at or above `index`. The first run always stays. */
  truncate(index: LogIndex): void {
    while (this.runs.length > 1 && this.lastRun().from >= index) this.runs.pop();
  }

  /** Forgets everything below `index`, which becomes the start of the first run. */
  compact(index: LogIndex): void {
    const term = this.at(index);
    let dropCount = 0;
    while (
      dropCount + 1 < this.runs.length &&
      (this.runs[dropCount + 1]?.from ?? Infinity) <= index
    )
      dropCount++;
    this.runs.splice(0, dropCount + 1, { from: index, term });
  }

  /** Resets the runs to an empty log that follows a snapshot at (index, term). */
  reset(index: LogIndex, term: Term): void {
    this.runs.splice(0, this.runs.length, { from: index, term });
  }

  private lastRun(): TermRun {
    const run = this.runs[this.runs.length - 1];
    assert(run !== undefined, () => 'term runs must not be empty');
    return run;
  }
}
