/**
 * Lets reads wait for the locks of prepared transactions.
 *
 * Invariant: a caller waits for the rounds that hold its slots now, and never for a later round.
 * For example, a range over a shard that always has some locked slot still opens. Reads of a busy slot
 * do not starve either, because the next round needs a log commit to lock the slot again.
 */
import type { KvError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import { withTimeout } from '../../runtime/waits.js';
import type { Slot } from '../../slots/slot.js';
import { TransientMap } from '../../runtime/transient-map.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { formatRoundId, type RoundId } from '../apply/transactions/part.js';
import { slotInUseError, slotLockedError } from '../base/shard-errors.js';

/**
 * A lock usually lasts three log commits. After this time its readers stop waiting, unless it belongs
 * to a heavy round that is making progress.
 */
export const lockWaitMsMax = 1000;
/**
 * The longest wait for a slot within a batch of independent callers. Most rounds end sooner,
 * so the batch usually stays whole. Otherwise the blocked operations are refused, and retried apart.
 */
export const mergedWaitMsMax = 50;

interface RoundWait {
  readonly round: RoundId;
  /** Resolves when the lock ends, or with an error on timeout. Later readers then fail at once. */
  readonly ended: Promise<KvError | undefined>;
  readonly end: () => void;
  hasTimedOut: boolean;
}

export class LockWaits {
  private readonly machine: ShardMachine;
  private readonly clock: Clock;
  private readonly waitsByRound = new TransientMap<string, RoundWait>();

  constructor(machine: ShardMachine, clock: Clock) {
    this.machine = machine;
    this.clock = clock;
    machine.onRoundEvent(({ kind }) => {
      if (kind === 'finished' || kind === 'loaded') this.endFinishedWaits();
    });
  }

  /** Resolves once the slot's current lock is released, or with KV_MOVING if that takes too long. */
  waitForSlot(slot: Slot, isMerged = false): Promise<KvError | undefined> {
    const prepared = this.machine.locks.get(slot);
    if (prepared === undefined) return Promise.resolve(undefined);
    const ended = this.waitForRound(prepared.round);
    if (!isMerged) return ended;
    return withTimeout(this.clock, mergedWaitMsMax, ended, () =>
      this.isMakingProgress(prepared.round)
        ? slotInUseError()
        : slotLockedError(prepared.round.shard),
    );
  }

  /** Waits for the current locks of all slots, or of those that match. Rejects with KV_MOVING. */
  async waitForAll(matches: (slot: Slot) => boolean = () => true): Promise<void> {
    const waits = [...this.machine.locks.rounds()]
      .filter(({ slots }) => slots.some((slot) => matches(slot)))
      .map(({ round }) => this.waitForRound(round));
    const error = (await Promise.all(waits)).find((each) => each !== undefined);
    if (error !== undefined) throw error;
  }

  private waitForRound(round: RoundId): Promise<KvError | undefined> {
    const id = formatRoundId(round);
    const known = this.waitsByRound.get(id);
    if (known !== undefined && !(known.hasTimedOut && this.isMakingProgress(round)))
      return known.ended;
    let resolve: (error: KvError | undefined) => void = () => undefined;
    const ended = new Promise<KvError | undefined>((settle) => (resolve = settle));
    const cancel = this.clock.every(lockWaitMsMax, () => {
      if (this.isMakingProgress(round)) return;
      cancel();
      wait.hasTimedOut = true;
      resolve(slotLockedError(round.shard));
    });
    const end = (): void => {
      cancel();
      resolve(undefined);
    };
    const wait = { round, ended, end, hasTimedOut: false };
    this.waitsByRound.set(id, wait);
    return ended;
  }

  private isMakingProgress(round: RoundId): boolean {
    const { locks } = this.machine;
    return locks.isMakingProgress(locks.find(round), this.clock.monotonicMs());
  }

  private endFinishedWaits(): void {
    for (const [id, { round, end }] of this.waitsByRound) {
      if (this.machine.locks.find(round) !== undefined) continue;
      this.waitsByRound.delete(id);
      end();
    }
  }
}
