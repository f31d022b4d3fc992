/**
 * Exposes this node's replicas to the Admin service, for status, leadership transfer, state hashes
 * and migration steps.
 */
import { invalid } from '../errors.js';
import { groupId, replicaId, type GroupId } from '../../raft/index.js';
import type { NodeComponents } from './components.js';
import type { MigrationStatsSource, NodeStatus } from './node-status.js';
import type { AdminGroup } from '../router/leader-calls.js';
import { metadataGroup } from '../meta/topology/topology.js';
import type {
  AdvanceRevisionsReply,
  AdvanceRevisionsRequest,
  FlushShardReply,
  FlushShardRequest,
  ShardFiguresReply,
  ShardFiguresRequest,
  ShardReplicationReply,
  StepMigrationReply,
  StepMigrationRequest,
} from '../../proto/messages.js';
import type { Group } from '../group/group.js';
import { readError } from '../shard/base/shard-errors.js';
import { buildShardStats } from '../router/shard-stats.js';
import { applyStepsAtTarget } from '../router/migration-steps.js';
import { databaseCount } from '../slots/databases.js';
import { pinSlotMax, slotCount } from '../slots/slot.js';
import { mergeSpans } from '../slots/slot-spans.js';

export class ReplicaAdmin {
  private readonly components: NodeComponents;
  private readonly status: NodeStatus;
  private readonly listMigrationStats: MigrationStatsSource;

  constructor(
    components: NodeComponents,
    status: NodeStatus,
    listMigrationStats: MigrationStatsSource,
  ) {
    this.components = components;
    this.status = status;
    this.listMigrationStats = listMigrationStats;
  }

  groups(): readonly AdminGroup[] {
    return this.components.infrastructure.host.allGroups().map((group) => ({
      id: group.id,
      isLeader: () => group.isLeader,
      leaderNode: () => group.leaderNode,
      status: () => this.status.groupStatus(group),
      transferLeadership: (to) =>
        group.transferLeadership(to === 0 ? anyTransferTarget : replicaId(to)),
      hash: () => group.hash(),
      hashAt: (index) => group.hashAt(index),
      takeHash: () => this.proposeStateHash(group.id),
      stepMigration: (request) => this.stepMigration(request),
      getReplication: () => readReplication(group),
      flush: (request) => this.flush(request),
      advanceRevisions: (request) => this.advanceRevisions(request),
      getShardStats: (request) => this.getShardStats(group.id, request),
    }));
  }

  private proposeStateHash(id: GroupId): Promise<number> {
    if (id === metadataGroup) return this.components.metadata.proposeHash();
    return new Promise((resolve, reject) => {
      const local = this.components.shards.get(id);
      if (local === undefined) throw new Error(`this node no longer has a replica of group ${id}`);
      local.shard.proposeHash((error, index) => {
        if (error === undefined) resolve(index);
        else reject(error);
      });
    });
  }

  private async getShardStats(
    id: GroupId,
    request: ShardFiguresRequest,
  ): Promise<ShardFiguresReply> {
    const { withSlots = false, withDatabases = false, withUsage = false } = request;
    const local = this.components.shards.get(id);
    if (local === undefined) throw invalid('only shards have slots: name one, from 1 up');
    const counts = withDatabases ? await local.shard.countKeys(request.withExpiring) : undefined;
    if (counts && request.keysOnly === true)
      return { ...counts, bytes: 0, operationsPerSecond: 0, slots: [], exports: [] };
    const stats = buildShardStats(local.shard.slotStats(), this.listMigrationStats(id), withSlots);
    return { ...counts, ...stats, usage: withUsage ? await local.shard.readUsage() : null };
  }

  private async flush({
    shardId,
    slots,
    database = 0,
  }: FlushShardRequest): Promise<FlushShardReply> {
    const { shards, config } = this.components;
    const local = shards.get(groupId(shardId));
    if (local === undefined) throw invalid('only shards have keys: name one, from 1 up');
    if (slots.some(({ first, last }) => first > last || last >= slotCount))
      throw invalid(`a flush takes ascending ranges of hash slots, from 0 to ${slotCount - 1}`);
    if (database >= databaseCount) throw invalid(`the database must be below ${databaseCount}`);
    // Without access control anyone can send this call, so the leader checks its own option. The
    // caller then deletes the keys one by one.
    const emptied = config.redisFlush ? await local.shard.flush(mergeSpans(slots), database) : [];
    return { emptiedSlots: [...emptied] };
  }

  private async advanceRevisions({
    shardId,
    skippedSlots,
  }: AdvanceRevisionsRequest): Promise<AdvanceRevisionsReply> {
    const local = this.components.shards.get(groupId(shardId));
    if (local === undefined) throw invalid('only shards have revisions: name one, from 1 up');
    if (skippedSlots.some(({ first, last }) => first > last || last > pinSlotMax))
      throw invalid(`skipped_slots takes ascending ranges of slots, from 0 to ${pinSlotMax}`);
    return { advancedSlots: [...(await local.shard.advanceRevisions(mergeSpans(skippedSlots)))] };
  }

  private async stepMigration(request: StepMigrationRequest): Promise<StepMigrationReply> {
    const { shards, infrastructure, config } = this.components;
    const nowMs = shards.get(groupId(request.shardId))?.shard.nowMs ?? 0;
    const bytes = request.steps.reduce((sum, step) => sum + step.length, 0);
    await infrastructure.host.throttle.wait('bulk', bytes);
    const local = shards.get(groupId(request.shardId));
    if (local === undefined) throw invalid('only shards take part in migrations');
    return applyStepsAtTarget(local.shard, request, shards.findFullVoter(local.id), {
      nowMs,
      gapMsMax: config.migrationTimeGapMs,
    });
  }
}

/** Confirms the leadership first, because a deposed leader would report an old commit index (D121). */
function readReplication(
  group: Pick<Group<unknown>, 'readIndex' | 'status'>,
): Promise<ShardReplicationReply> {
  return new Promise((resolve, reject) => {
    group.readIndex({ lease: false }, (outcome) => {
      const followerIndexes = group.status().progress.map(({ match }) => match);
      if (outcome.kind === 'ready') resolve({ commitIndex: outcome.index, followerIndexes });
      else reject(readError(outcome.reason));
    });
  });
}

const anyTransferTarget = 0 as ReturnType<typeof replicaId>;
