/** The leader's path for single-slot writes: it checks them, and proposes them in batches. */
import { KvError } from '../../errors.js';
import type { Group } from '../../group/group.js';
import { toKvError } from '../../wire/status.js';
import { encodeEnableJournalCommand } from '../apply/command-codec.js';
import type { CommandResult, Write, WriteResult } from '../apply/command.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { resolveWriteSlot } from '../apply/write-slot.js';
import type { OptimisticExecutor } from '../executor/optimistic-executor.js';
import type { ReadGate } from '../read-gate.js';
import type { ReplyBudget } from '../reply-budget.js';
import { fillSessionDeadlines } from '../session-deadlines.js';
import { notBootstrappedError, writeError } from '../shard-errors.js';
import type { SlotLoad } from '../slot-load.js';
import type { SlotPosition } from '../slot-position.js';
import type { WriteBatcher } from '../write-batcher.js';

/** A command's results, with the slot positions that it reached. */
export interface AppliedWrites extends CommandResult {
  /**
   * Returns the position of a key's slot. Call this within the callback; later it may include newer
   * writes.
   */
  readonly getPositions: (key: Uint8Array) => readonly SlotPosition[];
}

export type WriteCallback = (error: KvError | undefined, result: AppliedWrites | undefined) => void;

/** The state of the request on whose behalf the shard works. */
export interface ShardCall {
  readonly deadlineMs: number;
  /** True once the request was cancelled or has timed out. */
  readonly ended?: boolean;
  /** Set before the command is proposed. From then on, a timeout has an unknown outcome. */
  mayHaveApplied: boolean;
  /**
   * Limits the total size of the values in the reply. Undefined for a reply with a single value.
   */
  readonly replyBudget?: ReplyBudget;
}

export interface ShardWritesOptions {
  readonly group: Group<CommandResult>;
  readonly machine: ShardMachine;
  readonly writeBatcher: WriteBatcher;
  readonly executor: OptimisticExecutor;
  readonly readGate: ReadGate;
  readonly slotLoad: SlotLoad;
  /** Returns true once this leader has initialized its log time. */
  readonly isLeading: () => boolean;
  readonly nowMs: () => number;
  readonly level: () => number;
}

/**
 * A leader enables the slot journal after this many writes. A rarely written shard does not need
 * it.
 */
const writesBeforeJournal = 64;

export class ShardWrites {
  private readonly options: ShardWritesOptions;
  private readonly machine: ShardMachine;
  private readonly writeBatcher: WriteBatcher;
  private readonly slotLoad: SlotLoad;
  private writesWithoutJournal = 0;

  constructor(options: ShardWritesOptions) {
    this.options = options;
    this.machine = options.machine;
    this.writeBatcher = options.writeBatcher;
    this.slotLoad = options.slotLoad;
  }

  /** Proposes the writes in one command. Each write gets its own result. */
  write(writes: readonly Write[], call: ShardCall, done: WriteCallback): void {
    if (!this.options.isLeading()) {
      // A new leader also rejects writes until it has set its log time, which may be years behind.
      done(writeError({ kind: 'notApplied', reason: 'notLeader' }), undefined);
      return;
    }
    if (!this.machine.isInitialized) {
      done(notBootstrappedError(), undefined);
      return;
    }
    if (this.options.executor.hasLockedSlots && this.deferIfLocked(writes, call, done)) return;
    const hasSessions = writes.some(({ session }) => session !== undefined);
    const stamped = hasSessions ? fillSessionDeadlines(writes, this.options.nowMs()) : writes;
    if (stamped instanceof KvError) {
      done(stamped, undefined);
      return;
    }
    if (this.writeBatcher.isEmpty) this.slotLoad.rotateWindow();
    const rejections = this.findRoutingRejections(writes);
    if (rejections !== undefined) {
      done(
        undefined,
        this.toAppliedWrites({ logTimeMs: this.options.nowMs(), results: rejections }),
      );
      return;
    }
    this.maybeEnableJournal(writes.length);
    call.mayHaveApplied = true;
    const { replyBudget: replyBudget = { bytesMax: Infinity, bytes: 0 } } = call;
    this.writeBatcher.add(stamped, replyBudget, (outcome) => {
      if (outcome.kind === 'applied') {
        done(undefined, this.toAppliedWrites(outcome));
        return;
      }
      if (outcome.kind === 'notApplied') call.mayHaveApplied = false;
      done(writeError(outcome), undefined);
    });
  }

  private toAppliedWrites({ logTimeMs, results }: CommandResult): AppliedWrites {
    return {
      logTimeMs,
      results,
      getPositions: (key) =>
        this.options.readGate.getPositions(this.machine.findSlot(key), logTimeMs),
    };
  }

  /** Defers the writes and returns true if the executor has locked one of their slots. */
  private deferIfLocked(writes: readonly Write[], call: ShardCall, done: WriteCallback): boolean {
    const slots = writes.map((write) => resolveWriteSlot(write, this.machine.live).slot);
    return this.options.executor.deferIfLocked(slots, () => {
      // The caller was already told that nothing was applied.
      if (call.ended === true) return;
      try {
        this.write(writes, call, done);
      } catch (error) {
        done(toKvError(error), undefined);
      }
    });
  }

  /**
   * Proposes enabling the slot journal (slot-journal.ts) once the cluster's feature level allows
   * it. If that entry is lost, it is proposed again after more writes.
   */
  maybeEnableJournal(writes: number): void {
    if (this.machine.hasJournal || this.options.level() < 4) return;
    this.writesWithoutJournal += writes;
    if (this.writesWithoutJournal < writesBeforeJournal) return;
    this.writesWithoutJournal = Number.NEGATIVE_INFINITY;
    this.options.group.propose(encodeEnableJournalCommand(this.options.nowMs()), () => {
      this.writesWithoutJournal = 0;
    });
  }

  /**
   * Returns the rejections if this shard serves none of the writes, so that they need not be
   * logged. If the local slot states are outdated, a retry succeeds once they have caught up.
   */
  private findRoutingRejections(writes: readonly Write[]): readonly WriteResult[] | undefined {
    const results: WriteResult[] = [];
    let isServed = false;
    for (const write of writes) {
      const { slot, rejection } = resolveWriteSlot(write, this.machine.live);
      this.slotLoad.count(slot);
      if (rejection === undefined || rejection.refusal === 'tooManySlots') isServed = true;
      else results.push(rejection);
    }
    return isServed ? undefined : results;
  }
}
