/**
 * Moves a standby from one state of its source to the next, by log shipping. The metadata group stores
 * the *target*, which is the backup or restore point that the slots are moving to. It serves as an
 * intent record: a target is stored before its first step, and marked as applied after its last.
 * Any number of commands can therefore run at once, or continue after a killed one.
 *
 * For example, a standby at point 40 finds points 41 to 43. It downloads them, stores target 43, and
 * applies their net changes. If point 44 has been pruned, its next target is the newest backup.
 */
import assert from 'node:assert/strict';
import type {
  StandbyInfo,
  StandbyTarget,
  TopologyReply,
  UpdateStandbyRequest,
} from '../../../proto/messages.js';
import type { QuorateClient } from '../../client/index.js';
import { decodeClusterLevel } from '../../config/level.js';
import { sumBy } from '../../runtime/collections.js';
import { Unhealthy, UsageError } from '../../runtime/command-errors.js';
import { UnreadablePack } from '../format/packs.js';
import { UnreadablePoint, type PointHeader } from '../format/point-file.js';
import { DivergenceCheck } from './divergence.js';
import { LogReplaced, type Limit, type BaseBackup, type StandbySource } from './source.js';
import type { TargetData } from './slot-updates.js';
import { Superseded, TargetSteps } from './target-steps.js';

export type StandbyClient = Pick<
  QuorateClient,
  'topology' | 'stepMigration' | 'updateStandby' | 'promoteStandby'
>;

export interface ApplierOptions {
  readonly client: StandbyClient;
  readonly source: Pick<
    StandbySource,
    'listBackups' | 'findBackup' | 'avoidPack' | 'findNextPoints' | 'withChanges' | 'openBackup'
  >;
  readonly signal?: AbortSignal;
  /** The applier calls this with a line for the operator when it begins or ends lengthy work. */
  readonly notify: (line: string) => void;
  /** The applier calls this when all slots have reached a target. */
  readonly onApplied?: (target: StandbyTarget) => void;
}

export class StandbyApplier {
  private readonly options: ApplierOptions;
  private readonly check: DivergenceCheck;

  constructor(options: ApplierOptions) {
    this.options = options;
    this.check = new DivergenceCheck(options.source);
  }

  /** Reads the standby record linearizably. */
  readRecord(): Promise<StandbyInfo> {
    return this.update({ targetId: 0 });
  }

  /**
   * Completes the stored target, or else applies the next one within the limit. Returns false if
   * there is nothing to do. Rejects with Unhealthy if the standby needs a file or backup that the
   * location lacks. An outdated `record` is harmless.
   */
  async advance(record: StandbyInfo, limit: Limit): Promise<boolean> {
    try {
      return await this.continueTargets(record, limit);
    } catch (error) {
      if (error instanceof Superseded) await this.requireProgress(record);
      else if (error instanceof Unhealthy) await this.recoverThroughBackup(record, limit, error);
      else throw error;
      return true;
    }
  }

  /**
   * Compares the number of keys with that of the applied target, to detect a shard that has lost
   * data (D738). Returns false if another command has advanced the standby. Rejects with Unhealthy
   * if the numbers differ, and then makes the next command copy a backup.
   */
  async confirmKeyCount(applied: StandbyTarget, keys: number): Promise<boolean> {
    let found: number;
    try {
      found = sumBy(await (await this.createSteps(applied)).readStates(), (state) => state.keys);
    } catch (error) {
      if (!(error instanceof Superseded)) throw error;
      await this.requireProgress({ state: 'following', target: applied, divergence: '' });
      return false;
    }
    if (found === keys) return true;
    const divergence = `the standby has ${found} keys, and point ${applied.point} has ${keys}`;
    await this.update({ targetId: applied.id, divergence });
    throw new Unhealthy(
      `${divergence}: repeat this command, which then repairs the standby from a backup`,
    );
  }

  /** Rejects unless another command has changed the record, because the caller would otherwise retry forever. */
  private async requireProgress({
    state,
    target,
    divergence,
  }: Pick<StandbyInfo, 'state' | 'target' | 'divergence'>): Promise<void> {
    const now = await this.readRecord();
    if (now.state === state && now.target?.id === target?.id && now.divergence === divergence)
      throw new Error(
        "the standby's slots are ahead of its metadata: start its nodes with empty data directories",
      );
  }

  private async continueTargets(record: StandbyInfo, limit: Limit): Promise<boolean> {
    const { target, applied, divergence } = record;
    const { source } = this.options;
    const isComplete = target?.id === applied?.id;
    if (target && !isComplete && target.backup !== '') await this.applyBackup(target);
    else if (!target || !applied)
      throw new Unhealthy(
        'the standby has no data yet, and needs an intact backup that is old enough',
      );
    else if (divergence !== '') throw new Unhealthy(divergence);
    else if (isComplete) return this.applyNextPoints(applied, limit);
    else await source.withChanges(applied, target, (data) => this.applyChanges(target, data, true));
    return true;
  }

  private async applyNextPoints(applied: StandbyTarget, limit: Limit): Promise<boolean> {
    const { source } = this.options;
    const divergence = await this.check.findDivergence(applied);
    if (divergence !== undefined) {
      await this.update({ targetId: applied.id, divergence });
      return true;
    }
    const last = await this.chooseLastPoint(await source.findNextPoints(applied, limit));
    if (last === undefined) return false;
    const { number: point, cutEndMs: takenMs, hash } = last;
    const next = { id: 0, point, basePoint: applied.basePoint, backup: '', takenMs, hash };
    try {
      // The target is stored only after its files are verified, so that a damaged file leaves the
      // standby at a complete point, where it can be promoted (D734).
      await source.withChanges(applied, next, async (data) => {
        await this.applyChanges(
          await this.storeTarget(applied, next),
          data,
          last.checkpoint === point,
        );
      });
      return true;
    } catch (error) {
      if (!(error instanceof UnreadablePoint) || error.number <= applied.point + 1) throw error;
      return this.applyNextPoints(applied, { ...limit, point: error.number - 1 });
    }
  }

  /** Returns the last of these points that the standby can reach at its cluster level. */
  private async chooseLastPoint(headers: readonly PointHeader[]): Promise<PointHeader | undefined> {
    if (headers.length === 0) return undefined;
    const level = decodeClusterLevel((await this.fetchTopology()).level);
    const tooNew = headers.find((header) => header.level > level);
    if (tooNew === undefined) return headers.at(-1);
    if (tooNew !== headers[0]) return headers[headers.indexOf(tooNew) - 1];
    throw new UsageError(
      `point ${tooNew.number} needs cluster level ${tooNew.level}, and the standby has level ${level}: ` +
        "install the source's version on the standby, and run quorate cluster upgrade",
    );
  }

  /** Stores the target that follows `applied`, and returns it with its id. */
  private async storeTarget(applied: StandbyTarget, next: StandbyTarget): Promise<StandbyTarget> {
    const { target, applied: start } = await this.update({ targetId: applied.id, next });
    // Another command may have stored a target first. The downloaded changes belong to it only if it
    // begins and ends at the same points (D735).
    if (target?.backup === '' && start?.id === applied.id && target.hash === next.hash)
      return target;
    throw new Superseded();
  }

  private async applyChanges(
    target: StandbyTarget,
    data: TargetData,
    mayHaveBackup: boolean,
  ): Promise<void> {
    const steps = await this.createSteps(target);
    await steps.applyChanges(data);
    if (mayHaveBackup)
      this.check.remember(
        target,
        (await steps.readStates()).map(({ checksum }) => checksum),
      );
    await this.complete(target);
  }

  private async applyBackup(target: StandbyTarget): Promise<void> {
    const { source, notify } = this.options;
    notify(`copying backup ${target.backup}`);
    const steps = await this.createSteps(target);
    try {
      notify(`slots copied: ${await steps.applyBackup(await source.openBackup(target.backup))}`);
    } catch (error) {
      if (error instanceof UnreadablePack) source.avoidPack(error.sha256, target.backup);
      throw error;
    }
    await this.complete(target);
  }

  private async complete(target: StandbyTarget): Promise<void> {
    await this.update({ targetId: target.id, completed: true });
    this.options.onApplied?.(target);
  }

  /** Makes the standby copy a backup if that avoids the error `obstacle`, and otherwise throws it. */
  private async recoverThroughBackup(
    record: StandbyInfo,
    limit: Limit,
    obstacle: Unhealthy,
  ): Promise<void> {
    const backup = await this.options.source.findBackup(limit);
    if (backup === undefined || !overcomes(backup, obstacle, record, limit)) throw obstacle;
    if (record.target) this.options.notify(`warning: ${obstacle.message}`);
    const {
      id,
      point: { number: point, sha256: hash },
      cutEndMs: takenMs = backup.takenMs,
    } = backup;
    const next = { id: 0, point, basePoint: point, backup: id, takenMs, hash };
    await this.update({ targetId: record.target?.id ?? 0, next });
  }

  async createSteps({ id }: StandbyTarget): Promise<TargetSteps> {
    const { client, signal } = this.options;
    return new TargetSteps(client, await this.fetchTopology(), id, signal);
  }

  private async fetchTopology(): Promise<TopologyReply> {
    const topology = await this.options.client.topology();
    if (topology.version === 0) throw new Error('a node does not know the cluster yet');
    return topology;
  }

  private async update(request: UpdateStandbyRequest): Promise<StandbyInfo> {
    const { standby } = await this.options.client.updateStandby(request);
    assert(standby, 'a cluster that is no standby rejects the request');
    return standby;
  }
}

/** Returns false if copying the backup would only lead the standby to the same obstacle again. */
function overcomes(
  backup: BaseBackup,
  obstacle: Unhealthy,
  { target, applied, divergence }: StandbyInfo,
  limit: Limit,
): boolean {
  const isComplete = target?.id === applied?.id;
  if (target && !isComplete && target.backup !== '') return target.backup !== backup.id;
  if (!target || !applied || divergence !== '') return true;
  if (obstacle instanceof LogReplaced) return backup.takenMs > applied.takenMs;
  // Only an earlier backup can undo a target that is applied in part, and is no longer wanted.
  if (!isComplete && exceeds(target, limit)) return true;
  return backup.point.number > applied.point;
}

export function exceeds({ point, takenMs }: StandbyTarget, limit: Limit): boolean {
  return point > limit.point || takenMs > limit.timeMs;
}
