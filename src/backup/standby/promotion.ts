/**
 * Promotes a standby, so that it serves exactly one restore point. The commit point is a
 * compare-and-swap in the metadata group, which fixes a target that all slots have reached. The
 * steps after it are idempotent, so a repeated command finishes an interrupted promotion.
 */
import assert from 'node:assert/strict';
import type { StandbyInfo, StandbyTarget } from '../../../proto/messages.js';
import { Unhealthy, UsageError } from '../../runtime/command-errors.js';
import type { Configuration } from '../format/configuration.js';
import { exceeds, StandbyApplier, type ApplierOptions } from './standby-applier.js';
import type { Limit } from './source.js';

/** The point at which a standby is to be promoted. */
export interface Goal extends Limit {
  /** True if the operator has chosen the point. Otherwise the promotion also accepts a later one that an agent has applied. */
  readonly isExact: boolean;
  /** True if the standby may be promoted at its applied point without checking the location for damage markers. */
  readonly acceptsApplied?: boolean;
}

/** What a promotion needs to know about its point, apart from the records. */
export interface PointDetails {
  /** The highest log time of the source's shards. Keys that had expired by then must stay expired. */
  readonly logTimeMs: number;
  readonly configuration: Configuration | undefined;
  /** The number of keys in the whole cluster. It is absent if the location cannot be read. */
  readonly keys?: number;
}

export interface PromotionOptions extends ApplierOptions {
  readonly readDetails: (target: StandbyTarget) => Promise<PointDetails>;
  /** The promotion calls this once its point is fixed, and before any client is served. */
  readonly configure: (configuration: Configuration | undefined) => Promise<void>;
}

export class Promotion {
  private readonly applier: StandbyApplier;
  private readonly options: PromotionOptions;
  /**
   * The promotion counts the keys only once. A count can take longer than the interval between
   * points, so an agent could otherwise overtake every attempt.
   */
  private hasCountedKeys = false;

  constructor(options: PromotionOptions) {
    this.options = options;
    this.applier = new StandbyApplier(options);
  }

  /** Applies the remaining points up to the goal, promotes the standby, and returns its point. */
  async run(goal: Goal): Promise<StandbyTarget> {
    for (;;) {
      const record = await this.applier.readRecord();
      rejectPassedGoal(record, goal);
      if (record.state === 'following' && (await this.catchUp(record, goal))) continue;
      const { applied, state } = record;
      assert(applied, 'a standby that has caught up has a point');
      if (state === 'promoted' || (await this.promoteAt(record, applied))) return applied;
    }
  }

  /** Applies one target. Returns false if the standby has reached the goal. */
  private async catchUp(record: StandbyInfo, goal: Goal): Promise<boolean> {
    const { target, applied, divergence } = record;
    const isAtGoal =
      applied?.point === goal.point && applied.id === target?.id && divergence === '';
    if (isAtGoal && goal.acceptsApplied === true) return false;
    try {
      return await this.applier.advance(record, goal);
    } catch (error) {
      if (!(error instanceof Unhealthy) || !applied || divergence !== '') throw error;
      throw new Unhealthy(
        `${error.message}; the last intact point is ${describePoint(applied)}: to accept the loss of all later writes, use --point ${applied.point}`,
        { cause: error },
      );
    }
  }

  /** Promotes the standby at `target`. Returns false if an agent has stored a later target first. */
  private async promoteAt({ state }: StandbyInfo, target: StandbyTarget): Promise<boolean> {
    const { client, readDetails, configure } = this.options;
    const { logTimeMs, configuration, keys } = await readDetails(target);
    if (state === 'following' && keys !== undefined) {
      this.hasCountedKeys ||= await this.applier.confirmKeyCount(target, keys);
      if (!this.hasCountedKeys) return false;
    }
    const { standby } = await client.promoteStandby({ targetId: target.id, finished: false });
    // No slot may be activated unless this very target has been fixed (D736).
    if (standby?.state !== 'promoting' || standby.target?.id !== target.id) return false;
    await configure(configuration);
    await (await this.applier.createSteps(target)).activate(logTimeMs, keys);
    const finished = await client.promoteStandby({ targetId: target.id, finished: true });
    if (finished.standby?.state === 'promoted') return true;
    throw new Unhealthy(
      'the cluster has refused to finish the promotion: see quorate cluster status',
    );
  }
}

/** Throws UsageError if the standby can no longer be promoted at the point that the operator chose. */
export function rejectPassedGoal({ applied }: StandbyInfo, goal: Goal): void {
  if (goal.isExact && applied && exceeds(applied, goal))
    throw new UsageError(
      `the standby has applied point ${describePoint(applied)}, and cannot go back: use quorate backup restore for an earlier point`,
    );
}

/** Returns a text such as "48211, taken at 2027-01-05T14:03:20.000Z". */
export function describePoint({ point, takenMs }: StandbyTarget): string {
  return `${point}, taken at ${new Date(takenMs).toISOString()}`;
}
