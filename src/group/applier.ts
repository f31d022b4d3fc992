/**
 * Hands committed entries to the state machine, one batch at a time, and writes data and applied
 * index in one engine batch (R40). Makes the applied index durable now and then, and only that
 * durable index bounds the compaction of the Raft log.
 */
import {
  EntryKind,
  type Entry,
  type LogIndex,
  type SnapshotMeta,
  type Term,
} from '../../raft/index.js';
import { putAppliedMarker } from '../../storage/index.js';
import type { GroupContext } from './group-context.js';
import type { ProposeOutcome } from './group.js';
import type { StateHashes } from './state-hashes.js';

/** The log position at a durable mark, to find where the kept part of the log begins. */
interface Checkpoint {
  readonly index: LogIndex;
  /** Bytes applied up to it, since the node started. */
  readonly bytes: number;
}

interface IndexWaiter {
  readonly index: LogIndex;
  readonly term: Term;
  readonly done: (outcome: ProposeOutcome<undefined>) => void;
}

export class Applier<R> {
  appliedIndex: LogIndex;
  appliedEntries = 0;
  private running: Promise<void> | undefined;
  private appliedBytes = 0;
  private checkpointBytes = 0;
  /** The applied index that was last made durable; 0 before the first mark. */
  checkpointIndex: LogIndex = 0;
  private readonly checkpoints: Checkpoint[] = [];
  private indexWaiters: IndexWaiter[] = [];
  private readonly driver: GroupContext<R>;
  private readonly hashes: StateHashes<R>;

  constructor(driver: GroupContext<R>, appliedIndex: LogIndex, hashes: StateHashes<R>) {
    this.driver = driver;
    this.appliedIndex = appliedIndex;
    this.hashes = hashes;
  }

  /** The core gives the next batch only when this one was reported as applied. */
  apply(entries: readonly Entry[]): void {
    if (entries.length === 0) return;
    // The durable mark of the batch before may still be under way.
    const applyBatch =
      this.running === undefined
        ? this.applyAll(entries)
        : this.running.then(() => this.applyAll(entries));
    this.running = applyBatch;
    this.driver.runInBackground(
      applyBatch.then(() => {
        if (this.running === applyBatch) this.running = undefined;
      }),
    );
  }

  idle(): Promise<void> {
    return this.running ?? Promise.resolve();
  }

  /** For a membership entry: `done` when the entry at its place is applied. */
  waitForIndex(
    position: { readonly term: Term; readonly index: LogIndex },
    done: IndexWaiter['done'],
  ): void {
    this.indexWaiters.push({ ...position, done });
  }

  /** Calls back when the engine has all up to this index, between two batches. */
  whenApplied(index: LogIndex, done: () => void): void {
    if (index <= this.appliedIndex) done();
    else this.waitForIndex({ index, term: this.driver.term }, done);
  }

  reset({ index }: SnapshotMeta): void {
    this.appliedIndex = index;
    this.checkpointIndex = index;
    this.checkpoints.length = 0;
    this.abandonWaiters('snapshotInstalled');
  }

  /** What they wait for may still be applied elsewhere. */
  abandonWaiters(reason: 'snapshotInstalled' | 'closed'): void {
    for (const { done } of this.indexWaiters.splice(0)) done({ kind: 'unknown', reason });
  }

  /** A batch ends with a command that asks for a hash: the engine then holds just what is to be hashed. */
  private async applyAll(entries: readonly Entry[]): Promise<void> {
    let from = 0;
    for (let at = 0; at < entries.length; at++) {
      const entry = entries[at];
      if (entry?.kind !== EntryKind.command || !this.driver.machine.isHashRequest(entry.data))
        continue;
      await this.applyBatch(entries.slice(from, at + 1), true);
      from = at + 1;
    }
    await this.applyBatch(from === 0 ? entries : entries.slice(from), false);
  }

  private async applyBatch(entries: readonly Entry[], endsWithHash: boolean): Promise<void> {
    const { machine, dependencies, prefix } = this.driver;
    const { engine } = dependencies;
    const last = entries[entries.length - 1];
    if (last === undefined) return;
    if (dependencies.throttle.isThrottling('apply')) await this.waitForCompaction(entries);
    const commands = entries.filter((entry) => entry.kind === EntryKind.command);
    const batch = engine.batch();
    const { results, clears } = await machine.apply(commands, batch, this.nextTick, (entry) =>
      this.driver.getResultBudget(entry),
    );
    if (results.length !== commands.length) {
      throw new Error(
        `group ${this.driver.id}: ${results.length} results for ${commands.length} commands`,
      );
    }
    putAppliedMarker(batch, prefix, last);
    // Nothing can have changed meanwhile: the next batch waits for this one, and so does an install.
    await engine.write(batch, { sync: false });
    machine.onWritten();
    for (const range of clears) await engine.clear(range);
    // Before anybody hears that the index is applied, and would find no hash of it.
    if (endsWithHash) this.hashes.startHash(last.index);
    this.advanceApplied(entries, last.index);
    this.resolveIndexWaiters(last.index);
    this.driver.onApplied(entries, results);
    await this.maybeCheckpoint(last);
  }

  private readonly nextTick = async (): Promise<void> => {
    const { clock } = this.driver.dependencies;
    await new Promise<void>((resolve) => {
      clock.atEndOfTick(resolve);
    });
    this.resume();
  };

  private waitForCompaction(entries: readonly Entry[]): Promise<void> {
    const bytes = entries.reduce((sum, { data }) => sum + data.length, 0);
    return this.driver.dependencies.throttle.wait('apply', bytes, () => {
      this.resume();
    });
  }

  /** Called after each wait within a batch. */
  private resume(): void {
    // Nothing of the batch is in the engine yet: the log has it for the next start.
    if (this.driver.closed) throw new Error(`group ${this.driver.id}: closed while it applied`);
    this.driver.node.reportApplyProgress();
  }

  private advanceApplied(entries: readonly Entry[], lastIndex: LogIndex): void {
    this.appliedIndex = lastIndex;
    this.appliedEntries += entries.length;
    for (const entry of entries) this.appliedBytes += entry.data.length + 64;
  }

  private resolveIndexWaiters(applied: LogIndex): void {
    if (this.indexWaiters.length === 0) return;
    const due = this.indexWaiters.filter(({ index }) => index <= applied);
    this.indexWaiters = this.indexWaiters.filter(({ index }) => index > applied);
    for (const { index, term, done } of due) {
      if (this.driver.node.termAt(index) === term)
        done({ kind: 'applied', index, term, result: undefined });
      else done({ kind: 'notApplied', reason: 'overwritten' });
    }
  }

  /**
   * A small synced batch makes durable everything written before it (rule D14). It syncs on the
   * loop, so it comes every few MB and not more often.
   */
  private async maybeCheckpoint(last: Entry): Promise<void> {
    const { dependencies, prefix } = this.driver;
    const { durableMarkBytes } = dependencies.limits;
    if (this.appliedBytes - this.checkpointBytes < durableMarkBytes) return;
    this.checkpointBytes = this.appliedBytes;
    const mark = dependencies.engine.batch();
    putAppliedMarker(mark, prefix, last);
    await dependencies.engine.write(mark, { sync: true });
    // An entry applied meanwhile? No: the next batch waits for this one.
    this.checkpoints.push({ index: last.index, bytes: this.appliedBytes });
    this.checkpointIndex = last.index;
    this.compactLog();
  }

  /** Drops the entries that are neither among the last `logKeptBytes` nor needed by a follower that catches up. */
  compactLog(): void {
    const { dependencies, id, node, catchUps } = this.driver;
    const bytesLimit = this.appliedBytes - dependencies.limits.logKeptBytes;
    const indexLimit = catchUps.compactionLimit;
    const kept = this.checkpoints.findIndex(
      ({ bytes, index }) => bytes > bytesLimit || index > indexLimit,
    );
    const keepFrom = this.checkpoints.splice(0, kept < 0 ? Infinity : kept).at(-1);
    if (keepFrom === undefined || keepFrom.index + 1 <= node.firstIndex) return;
    dependencies.log.compact({
      group: id,
      firstIndex: keepFrom.index + 1,
      appliedDurable: this.checkpointIndex,
    });
    node.compacted(keepFrom.index + 1);
  }
}
