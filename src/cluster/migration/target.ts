/** The target of a migration as its driver sees it: what it last said of the slots, and when. */
import type { GroupId } from '../../../raft/index.js';
import { KvError } from '../../errors.js';
import type { Clock } from '../../observe/clock.js';
import type { Slot } from '../../slots/slot.js';
import type { MigrationStep } from '../../shard/migration/migration-step.js';
import {
  SlotOwnership,
  type SlotMigration,
  type SlotState,
} from '../../shard/migration/slot-state.js';
import type { SourceShard, StepAtTarget } from './order.js';

/** A target that was heard of within this time is there. */
const reachableForMs = 1000;

export interface MigrationTargetOptions {
  /** Id of the migration. */
  readonly id: number;
  readonly clock: Clock;
  readonly shard: Pick<SourceShard, 'nowMs' | 'slotState'>;
  readonly stepAtTarget: StepAtTarget;
}

export class MigrationTarget {
  private readonly options: MigrationTargetOptions;
  private readonly reports = new Map<Slot, SlotState>();
  private lastReplyMs = Number.NEGATIVE_INFINITY;

  constructor(options: MigrationTargetOptions) {
    this.options = options;
  }

  /** Steps in its log, and the slots' states behind them. Rejects with KvError. */
  async step(
    target: GroupId,
    steps: readonly MigrationStep[],
    slots: readonly Slot[],
    timeoutMs: number,
  ): Promise<void> {
    const { clock, shard, stepAtTarget } = this.options;
    const hasExpiring = slots.some((slot) => shard.slotState(slot).expiring);
    const source = { logTimeMs: shard.nowMs, hasExpiring };
    const reports = await this.withTimeout(
      timeoutMs,
      stepAtTarget(target, steps, slots, timeoutMs, source),
    );
    for (const [slot, report] of reports) this.reports.set(slot, report);
    this.lastReplyMs = clock.monotonicMs();
  }

  /** Undefined: it has not said anything of the slot yet. */
  getSlotState(slot: Slot): SlotState | undefined {
    return this.reports.get(slot);
  }

  /** Its part in this very migration. */
  getSlotMigration(slot: Slot): SlotMigration | undefined {
    const migration = this.reports.get(slot)?.migration;
    return migration?.id === this.options.id ? migration : undefined;
  }

  hasReportsFor(slots: readonly Slot[]): boolean {
    return slots.every((slot) => this.reports.has(slot));
  }

  /**
   * Why it will never take one of the slots under this migration. Throws KvError when it will, but not yet.
   */
  findPermanentRejection(slots: readonly Slot[]): string | undefined {
    for (const slot of slots) {
      const report = this.reports.get(slot);
      if (report === undefined || this.getSlotMigration(slot) !== undefined) continue;
      if (report.ownership === SlotOwnership.handedOver) {
        // It lets go of it in a moment: to be asked again.
        this.reports.delete(slot);
        throw retryableError(`the target has not yet deleted its old copy of slot ${slot}`);
      }
      return (
        `the target refuses slot ${slot}: it already has the slot, or has ended this migration; check ` +
        `quorate slot show ${slot}, then start another one`
      );
    }
    return undefined;
  }

  get isReachable(): boolean {
    return this.options.clock.monotonicMs() - this.lastReplyMs < reachableForMs;
  }

  /** Nothing is taken for granted before it was heard of again. */
  markUnreachable(): void {
    this.lastReplyMs = Number.NEGATIVE_INFINITY;
  }

  clearReports(): void {
    this.reports.clear();
  }

  /** Waits no longer for a late answer, whatever its cause: slots may be frozen meanwhile. */
  private withTimeout<T>(ms: number, work: Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      const cancel = this.options.clock.after(ms, () => {
        reject(retryableError('the target does not answer in time'));
      });
      void work.then(resolve, reject).finally(cancel);
    });
  }
}

/** Tried again a little later. */
export function retryableError(message: string): KvError {
  return new KvError(message, { code: 'KV_UNAVAILABLE', outcome: 'notApplied' });
}
