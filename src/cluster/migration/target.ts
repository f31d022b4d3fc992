/**
 * The migration driver's proxy for the target shard. It sends steps, and caches the slot states
 * from the target's latest replies.
 */
import type { GroupId } from '../../../raft/index.js';
import { unavailableError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import { withTimeout } from '../../runtime/waits.js';
import type { Slot } from '../../slots/slot.js';
import type { MigrationStep } from '../../shard/migration/migration-step.js';
import {
  SlotOwnership,
  type SlotMigration,
  type SlotState,
} from '../../shard/migration/slot-state.js';
import type { SourceShard, StepAtTarget } from './spec.js';

/** The target counts as reachable for this long after its last reply. */
const reachableForMs = 1000;

export interface MigrationTargetOptions {
  /** The id of the migration. */
  readonly id: number;
  readonly clock: Clock;
  readonly shard: Pick<SourceShard, 'nowMs' | 'slotState'>;
  /** Proposes migration steps to the target shard's Raft log. */
  readonly stepAtTarget: StepAtTarget;
}

export class MigrationTarget {
  private readonly options: MigrationTargetOptions;
  private readonly reportedSlotStates = new Map<Slot, SlotState>();
  private lastReplyMs = Number.NEGATIVE_INFINITY;

  constructor(options: MigrationTargetOptions) {
    this.options = options;
  }

  /**
   * Proposes steps at the target shard, and caches the resulting states of `slots`. Rejects with
   * KvError.
   */
  async proposeSteps(
    target: GroupId,
    steps: readonly MigrationStep[],
    slots: readonly Slot[],
    timeoutMs: number,
  ): Promise<void> {
    const { clock, shard, stepAtTarget } = this.options;
    const hasExpiring = slots.some((slot) => shard.slotState(slot).expiring);
    const source = { logTimeMs: shard.nowMs, hasExpiring };
    // The wait must be bounded, because slots may be frozen meanwhile.
    const reply = stepAtTarget(target, steps, slots, timeoutMs, source);
    const reports = await withTimeout(clock, timeoutMs, reply, () => {
      throw unavailableError('the target does not answer in time');
    });
    for (const [slot, report] of reports) this.reportedSlotStates.set(slot, report);
    this.lastReplyMs = clock.monotonicMs();
  }

  /**
   * Returns the slot's last reported state at the target, or undefined if the target has not
   * reported it yet.
   */
  getSlotState(slot: Slot): SlotState | undefined {
    return this.reportedSlotStates.get(slot);
  }

  /**
   * Returns the target's import progress for the slot, if that import belongs to this migration.
   */
  getSlotMigration(slot: Slot): SlotMigration | undefined {
    const migration = this.reportedSlotStates.get(slot)?.migration;
    return migration?.id === this.options.id ? migration : undefined;
  }

  /** Returns true if the target has ever sealed its copy, so that a handover may have followed. */
  wasSealed(slot: Slot): boolean {
    return (this.getSlotMigration(slot)?.logTimeMs ?? 0) > 0;
  }

  hasReportsFor(slots: readonly Slot[]): boolean {
    return slots.every((slot) => this.reportedSlotStates.has(slot));
  }

  /**
   * Returns the reason why the target will never accept one of the slots in this migration, or
   * undefined. Throws a retryable KvError if the obstacle is temporary.
   */
  findPermanentRejection(slots: readonly Slot[]): string | undefined {
    for (const slot of slots) {
      const report = this.reportedSlotStates.get(slot);
      if (report === undefined || this.getSlotMigration(slot) !== undefined) continue;
      if (report.ownership === SlotOwnership.handedOver) {
        // The target is about to delete its copy from an earlier migration, so discard the report
        // and ask again.
        this.reportedSlotStates.delete(slot);
        throw unavailableError(`the target has not yet deleted its old copy of slot ${slot}`);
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

  /** Treats the target as unreachable until its next reply. */
  markUnreachable(): void {
    this.lastReplyMs = Number.NEGATIVE_INFINITY;
  }

  clearReports(): void {
    this.reportedSlotStates.clear();
  }
}
