/**
 * The leader's sweep over what has expired. Only the leader proposes; every replica judges again at apply.
 * In an idle shard these entries are what moves log time on (rule D22); where nothing is due, it need
 * not move. So one timer is set for the earliest time, and none where nothing can become due.
 */
import type { Group, ProposeOutcome } from '../group/group.js';
import type { Cancel, Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';
import { timeSlice, type Pause } from '../observe/time-slice.js';
import type { Slot } from '../slots/slot.js';
import { encodeExpire, type Due } from './apply/command-codec.js';
import type { CommandResult } from './apply/command.js';
import { firstDue } from './apply/expiry-index.js';
import { GarbageElements } from './garbage-collector.js';
import type { ShardMachine } from './apply/shard-machine.js';
import { isServing } from './migration/slot-state.js';

const everyMs = 100;
/** No timer is set for longer: it would fire at once beyond 2^31 ms. */
const waitMsMax = 3_600_000;
/** Records in one entry. The number doubles with each full entry, so that the removal keeps up with many writers. */
const batchLengthMin = 500;
const batchLengthMax = 16_000;
/** Bytes of keys in one entry, which its last record may exceed. A member of a set is part of a key, and can be long. */
const batchBytesMax = 512 * 1024;
const sliceMsMax = 50;

export interface ExpirySweepOptions {
  readonly group: Pick<Group<CommandResult>, 'isLeader' | 'propose'>;
  readonly machine: ShardMachine;
  readonly clock: Clock;
  readonly log: Log;
  /** The leader's log time. */
  readonly nowMs: () => number;
  /** Leads a shard that has not been told its slots; called with each sweep until it has. */
  readonly found: () => void;
  readonly onFatal: (error: Error) => void;
}

/** The records of one entry, and the room that is left in it. */
class Batch {
  readonly due: Due[] = [];
  lengthLeft: number;
  bytesLeft = batchBytesMax;

  constructor(length: number) {
    this.lengthLeft = length;
  }

  get isFull(): boolean {
    return this.lengthLeft <= 0 || this.bytesLeft <= 0;
  }

  add(due: Due): void {
    this.due.push(due);
    this.lengthLeft--;
    this.bytesLeft -= due.key.length;
  }
}

/**
 * A time slice that lasts as long as all other work did during the last pause, up to `sliceMsMax`. Busy writers take long
 * turns, and would leave a fixed slice too small a share of the time to remove what they write.
 */
function fairTimeSlice(clock: Clock): Pause {
  const pause = timeSlice(clock);
  let untilMs = 0;
  return async () => {
    const pausedMs = clock.monotonicMs();
    if (pausedMs < untilMs) return;
    await pause();
    const resumedMs = clock.monotonicMs();
    untilMs = resumedMs + Math.min(resumedMs - pausedMs, sliceMsMax);
  };
}

export class ExpirySweep {
  private readonly options: ExpirySweepOptions;
  private cancel: Cancel = () => undefined;
  /** Monotonic ms of the next sweep. */
  private nextMs = Number.POSITIVE_INFINITY;
  private leading = false;
  private busy = false;
  private batchLength = batchLengthMin;
  /** When the oldest record that the last sweep found became due; Infinity once the sweep has caught up. */
  private oldestDueMs = Number.POSITIVE_INFINITY;
  /** Why the last entry was refused, so that a reason is logged once. */
  private refusal = '';
  private readonly garbage: GarbageElements;
  private closed = false;

  constructor(options: ExpirySweepOptions) {
    this.options = options;
    this.garbage = new GarbageElements(options.machine);
    options.machine.due.onNoted = (dueMs) => {
      if (this.leading) this.runWithin(Math.max(everyMs, dueMs - options.nowMs()));
    };
  }

  /** From when log time has begun. */
  lead(leading: boolean): void {
    this.leading = leading;
    this.runWithin(0);
  }

  /** How long the oldest known expired record has waited for its removal. Only meaningful on the leader. */
  get lagMs(): number {
    return Math.max(0, this.options.nowMs() - this.oldestDueMs);
  }

  close(): void {
    this.closed = true;
    this.cancel();
  }

  private runWithin(delayMs: number): void {
    if (!this.leading || this.closed) return;
    const { clock } = this.options;
    const waitMs = Math.min(delayMs, waitMsMax);
    const atMs = clock.monotonicMs() + waitMs;
    if (atMs >= this.nextMs) return;
    this.cancel();
    this.nextMs = atMs;
    this.cancel = clock.after(waitMs, () => {
      this.run();
    });
  }

  private run(): void {
    this.nextMs = Number.POSITIVE_INFINITY;
    // One under way sets the next timer when it is done.
    if (!this.leading || this.busy) return;
    const { group, machine, found, nowMs, onFatal } = this.options;
    if (group.isLeader && !machine.isInitialized) found();
    const logTimeMs = nowMs();
    const slots = [...machine.due.dueBy(logTimeMs)];
    if (!group.isLeader || slots.length === 0) {
      this.oldestDueMs = Number.POSITIVE_INFINITY;
      this.setNext();
      return;
    }
    this.busy = true;
    this.expire(slots, logTimeMs).then(
      (hasBacklog) => {
        this.busy = false;
        this.batchLength = hasBacklog
          ? Math.min(2 * this.batchLength, batchLengthMax)
          : batchLengthMin;
        if (hasBacklog) this.runWithin(0);
        else this.setNext();
      },
      (error: unknown) => {
        onFatal(error instanceof Error ? error : new Error(String(error)));
      },
    );
  }

  private setNext(): void {
    const { group, machine, nowMs } = this.options;
    const { earliestMs } = machine.due;
    // An office that is about to be noticed as lost, and a shard without its slots, is looked at again.
    if (!group.isLeader || !machine.isInitialized) this.runWithin(everyMs);
    else if (earliestMs < Number.POSITIVE_INFINITY)
      this.runWithin(Math.max(everyMs, earliestMs - nowMs()));
  }

  /** Removes one batch, and resolves with whether the next one should follow at once. */
  private async expire(slots: readonly Slot[], logTimeMs: number): Promise<boolean> {
    const { group, clock } = this.options;
    const batch = new Batch(this.batchLength);
    const pause = fairTimeSlice(clock);
    for (const slot of slots) {
      // Each read of the engine may take a turn, in which the leadership may end or the node may stop.
      if (batch.isFull || this.isStopped()) break;
      await this.collect(slot, batch, { logTimeMs, pause });
      await pause();
    }
    if (this.isStopped()) return false;
    this.oldestDueMs = batch.due.reduce((ms, { dueMs }) => Math.min(ms, dueMs), Infinity);
    if (batch.due.length === 0) return batch.isFull;
    const outcome = await new Promise<ProposeOutcome<CommandResult>>((resolve) => {
      group.propose(encodeExpire(batch.due, logTimeMs), resolve);
    });
    // Whatever the outcome, what is still due is found again by the next sweep.
    this.reportRefusal(outcome);
    if (outcome.kind !== 'applied') return false;
    if (!batch.isFull) this.oldestDueMs = Number.POSITIVE_INFINITY;
    return batch.isFull;
  }

  private isStopped(): boolean {
    return this.closed || !this.options.group.isLeader;
  }

  /** Adds what is due in one slot to the batch, as far as it has room. */
  private async collect(
    slot: Slot,
    batch: Batch,
    { logTimeMs, pause }: { readonly logTimeMs: number; readonly pause: Pause },
  ): Promise<void> {
    const { machine } = this.options;
    const fromMs = machine.due.take(slot);
    const state = machine.slotState(slot);
    // The next owner looks at it anew.
    if (!isServing(state)) return;
    const place = { slot, instance: state.instance };
    const found = await firstDue(machine.engine, machine.prefix, place, batch.lengthLeft, fromMs);
    const [first] = found;
    // What is proposed now comes off the index when it is applied; until then look again.
    if (first !== undefined) machine.due.note(slot, first.dueMs);
    // A slot without a due record counts as one, so that thousands of them do not delay the entry.
    if (first === undefined || first.dueMs > logTimeMs) batch.lengthLeft--;
    for (const each of found) {
      if (each.dueMs > logTimeMs || batch.isFull || this.isStopped()) return;
      if (each.kind !== 'garbage') batch.add(each);
      else {
        const room = { count: batch.lengthLeft, bytes: batch.bytesLeft };
        for (const remain of await this.garbage.remainsOf(each, place, room)) batch.add(remain);
        await pause();
      }
    }
  }

  private reportRefusal(outcome: ProposeOutcome<CommandResult>): void {
    const reason = outcome.kind === 'notApplied' ? outcome.reason : '';
    if (reason !== this.refusal && reason !== '' && reason !== 'notLeader')
      this.options.log(
        'warn',
        { reason },
        'the removal of expired keys was refused, and is retried',
      );
    this.refusal = reason;
  }
}
