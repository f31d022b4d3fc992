/**
 * The SCAN cursors of one script or transaction, across all of its runs.
 *
 * Invariant: a job never waits for the issuer of a cursor while it holds a lock or a round.
 * For example, a script that gets a cursor of another node stops without effect, and starts again once
 * that node has answered or the call has timed out. The job keeps the answer, so it asks only once.
 */
import type { ScanState } from './cursor-numbers.js';
import type { ScanCursors, ScanScope } from './scan-cursors.js';

/** Stops a job, which should run again once `fetchState` has resolved. */
export class CursorNeededError extends Error {
  override readonly name = 'CursorNeeded';
  readonly fetchState: () => Promise<void>;

  constructor(fetchState: () => Promise<void>) {
    super('another node has issued the cursor');
    this.fetchState = fetchState;
  }
}

export class JobCursors {
  private readonly cursors: ScanCursors;
  /** The cursors that the job has issued or asked for. An unknown cursor maps to undefined. */
  private readonly statesByCursor = new Map<number, ScanState | undefined>();

  constructor(cursors: ScanCursors) {
    this.cursors = cursors;
  }

  issue(state: ScanState, database: number): number {
    const cursor = this.cursors.issue(state, database);
    this.statesByCursor.set(cursor, this.cursors.findOwn(cursor));
    return cursor;
  }

  /** Returns where a scan continues. Throws CursorNeededError if another node must be asked first. */
  findStart(cursor: number, scope: ScanScope): ScanState {
    const { cursors, statesByCursor } = this;
    if (!statesByCursor.has(cursor) && cursors.listOtherIssuers(cursor).length > 0)
      throw new CursorNeededError(async () => {
        statesByCursor.set(cursor, await cursors.find(cursor));
      });
    const found = statesByCursor.has(cursor) ? statesByCursor.get(cursor) : cursors.findOwn(cursor);
    return cursors.chooseStart(cursor, found, scope);
  }
}
