/**
 * An *exclusion* stops rounds from reserving the slots that a migration step, a flush or a backup
 * needs. It also reports when the rounds that already hold those slots have ended.
 */
import { heavyRoundWaitMsMax } from '../../../config/job-budget.js';
import type { KvError } from '../../../runtime/errors.js';
import type { Cancel, Clock } from '../../../runtime/clock.js';
import type { Slot } from '../../../slots/slot.js';
import { formatRoundId, isHeavyRound, type RoundId } from '../../apply/transactions/part.js';
import { slotLockedError } from '../../base/shard-errors.js';
import { slotWaitMsMax } from '../../slot-waits/slot-turns.js';

export type SlotFilter = (slot: Slot) => boolean;

export interface Exclusion {
  /** Resolves once no excluded round holds any of the slots. Rejects with KvError if that takes too long. */
  readonly whenFree: Promise<void>;
  end(): void;
}

/** A round that has reserved or locked slots of this shard. */
export interface SlotHolder {
  readonly round: RoundId;
  readonly slots: Iterable<Slot>;
  /** True for a heavy round that is making progress. */
  readonly isMakingProgress: boolean;
}

interface ActiveExclusion {
  readonly covers: SlotFilter;
  /**
   * The ids of the heavy rounds that were already running, and may continue. Undefined if all rounds
   * are excluded, and not only heavy ones.
   */
  readonly admittedHeavy: ReadonlySet<string> | undefined;
  /** Settles `whenFree`. Undefined afterwards. */
  settle: ((error?: KvError) => void) | undefined;
  cancelTimer?: Cancel;
}

export interface ExclusionsOptions {
  readonly clock: Clock;
  readonly isLeading: () => boolean;
  readonly listHolders: () => readonly SlotHolder[];
  readonly onEnd: () => void;
}

export class Exclusions {
  private readonly options: ExclusionsOptions;
  private readonly active = new Set<ActiveExclusion>();

  constructor(options: ExclusionsOptions) {
    this.options = options;
  }

  add(covers: SlotFilter, scope: 'all' | 'heavy'): Exclusion {
    const listHeavy = (): readonly string[] =>
      this.listBlockers(covers, true).map(({ round }) => formatRoundId(round));
    const admittedHeavy = scope === 'heavy' ? new Set(listHeavy()) : undefined;
    const exclusion: ActiveExclusion = { covers, admittedHeavy, settle: undefined };
    const whenFree = new Promise<void>((resolve, reject) => {
      exclusion.settle = (error) => {
        exclusion.settle = undefined;
        exclusion.cancelTimer?.();
        if (error === undefined) resolve();
        else reject(error);
      };
    });
    this.active.add(exclusion);
    this.limitWait(exclusion, scope === 'heavy' ? heavyRoundWaitMsMax : slotWaitMsMax);
    // A follower proposes nothing, so its caller fails without waiting.
    if (!this.options.isLeading()) exclusion.settle?.();
    const end = (): void => {
      exclusion.settle?.();
      this.active.delete(exclusion);
      this.options.onEnd();
    };
    return { whenFree, end };
  }

  /** Returns whether a round must not reserve a slot now. */
  excludes(round: RoundId, slot: Slot): boolean {
    for (const { covers, admittedHeavy } of this.active) {
      if (!covers(slot)) continue;
      if (admittedHeavy === undefined) return true;
      if (isHeavyRound(round) && !admittedHeavy.has(formatRoundId(round))) return true;
    }
    return false;
  }

  /** Called whenever a round may have released slots. */
  resolveFree(): void {
    for (const { settle, covers, admittedHeavy } of this.active)
      if (settle && this.listBlockers(covers, admittedHeavy !== undefined).length === 0) settle();
  }

  rejectAll(error: KvError): void {
    for (const { settle } of this.active) settle?.(error);
  }

  private limitWait(exclusion: ActiveExclusion, remainingMs: number): void {
    exclusion.cancelTimer = this.options.clock.after(slotWaitMsMax, () => {
      const blockers = this.listBlockers(exclusion.covers, exclusion.admittedHeavy !== undefined);
      const blocker = blockers.find(({ isMakingProgress }) => !isMakingProgress) ?? blockers[0];
      if (blocker?.isMakingProgress === true && remainingMs > slotWaitMsMax)
        this.limitWait(exclusion, remainingMs - slotWaitMsMax);
      else exclusion.settle?.(blocker && slotLockedError(blocker.round.shard));
    });
  }

  private listBlockers(covers: SlotFilter, isHeavyOnly: boolean): readonly SlotHolder[] {
    return this.options.listHolders().filter(({ round, slots }) => {
      if (isHeavyOnly && !isHeavyRound(round)) return false;
      for (const slot of slots) if (covers(slot)) return true;
      return false;
    });
  }
}
