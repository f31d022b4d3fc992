/**
 * Admin RPCs that only a group's leader can execute. Any node accepts them, and forwards them one
 * hop if it is not the leader.
 */
import type {
  AdvanceRevisionsReply,
  AdvanceRevisionsRequest,
  FlushShardReply,
  FlushShardRequest,
  GroupStatusMessage,
  ReplicaHashReply,
  ReplicaHashRequest,
  ShardFiguresReply,
  ShardFiguresRequest,
  ShardReplicationReply,
  ShardReplicationRequest,
  StepMigrationReply,
  StepMigrationRequest,
  TakeHashReply,
  TakeHashRequest,
  TransferLeaderReply,
  TransferLeaderRequest,
} from '../../proto/messages.js';
import type { ClusterView } from '../cluster/cluster-view.js';
import { KvError, invalid } from '../errors.js';
import type { HashAt, ReplicaHash } from '../group/group.js';
import { metadataGroup, findShard } from '../meta/topology/topology.js';
import type { Clock } from '../observe/clock.js';
import type { NodeLink } from './node-link.js';
import { runAtLeader, retryDelayMs } from './run-at-leader.js';

/** A group with a local replica, as the admin RPCs use it. */
export interface AdminGroup {
  readonly id: number;
  /**
   * Returns whether this replica leads. Like `leaderNode`, the answer may change with every
   * event-loop tick.
   */
  isLeader(): boolean;
  leaderNode(): number | undefined;
  status(): GroupStatusMessage;
  /**
   * Starts a leadership transfer to `toReplica`, or to the best replica if that is 0. Returns false
   * if the target cannot take over now.
   */
  transferLeadership(toReplica: number): boolean;
  /** Hashes the state at the current applied index. */
  hash(): Promise<ReplicaHash>;
  /**
   * Returns the state hash that was requested at a log index, or says that it is pending or
   * missing.
   */
  hashAt(index: number): HashAt;
  /**
   * Appends a log entry that makes every replica hash its state, and resolves with the entry's
   * index. Only the leader can do this. Rejects with KvError.
   */
  takeHash(): Promise<number>;
  /** Returns the shard's stats. Leader only; rejects with KV_INVALID for the metadata group. */
  getShardStats(request: ShardFiguresRequest): Promise<ShardFiguresReply>;
  /**
   * Applies migration steps at the target shard. Leader only; rejects with KvError, which is
   * KV_INVALID for a malformed step.
   */
  stepMigration(request: StepMigrationRequest): Promise<StepMigrationReply>;
  /** Returns the commit index and the followers' progress. Leader only; rejects with KvError. */
  getReplication(): Promise<ShardReplicationReply>;
  /** Deletes the keys of the given hash slots. Leader only; rejects with KvError. */
  flush(request: FlushShardRequest): Promise<FlushShardReply>;
  /** Raises the change numbers of the shard's slots. Leader only; rejects with KvError. */
  advanceRevisions(request: AdvanceRevisionsRequest): Promise<AdvanceRevisionsReply>;
}

export interface LeaderCallsOptions {
  /** Returns the Raft groups that have a replica on this node. */
  readonly groups: () => readonly AdminGroup[];
  /** This node's current knowledge of the topology. */
  readonly view: ClusterView;
  /** The client for admin RPCs to other nodes. */
  readonly link: NodeLink;
  readonly clock: Clock;
  /** Returns a node's client address, or undefined if it is unknown. */
  readonly findAddress: (node: number) => string | undefined;
}

/** A leadership transfer fails if no new leader is known within this time. */
const transferTimeoutMs = 1500;
/** WAIT asks again after this time, so that one silent leader does not hold up its polls. */
const replicationTimeoutMs = 2000;

export class LeaderCalls {
  private readonly options: LeaderCallsOptions;

  constructor(options: LeaderCallsOptions) {
    this.options = options;
  }

  /** Transfers a group's leadership, and resolves once the new leader is known. */
  transferLeader(request: TransferLeaderRequest, forwarded: boolean): Promise<TransferLeaderReply> {
    return this.runAtGroupLeader(request.groupId, forwarded, {
      executeLocally: (group) => this.transferAndAwaitNewLeader(group, request.toReplica ?? 0),
      forwardTo: (address) => this.options.link.transferLeader(address, request),
    });
  }

  /** Requests a state hash, and resolves with the index at which every replica computes it. */
  takeHash(request: TakeHashRequest, forwarded: boolean): Promise<TakeHashReply> {
    return this.runAtGroupLeader(request.groupId, forwarded, {
      executeLocally: async (group) => ({ index: await group.takeHash() }),
      forwardTo: (address) => this.options.link.takeHash(address, request),
    });
  }

  getShardStats(request: ShardFiguresRequest, forwarded: boolean): Promise<ShardFiguresReply> {
    return this.runAtGroupLeader(request.shardId, forwarded, {
      executeLocally: (group) => group.getShardStats(request),
      forwardTo: (address) => this.options.link.getShardStats(address, request),
    });
  }

  getShardReplication(
    request: ShardReplicationRequest,
    forwarded: boolean,
  ): Promise<ShardReplicationReply> {
    const call = {
      executeLocally: (group: AdminGroup) => group.getReplication(),
      forwardTo: (address: string, remainingMs: number) =>
        this.options.link.getShardReplication(address, request, remainingMs),
    };
    return this.runAtGroupLeader(request.shardId, forwarded, call, replicationTimeoutMs);
  }

  flushShard(request: FlushShardRequest, forwarded: boolean): Promise<FlushShardReply> {
    return this.runAtGroupLeader(request.shardId, forwarded, {
      executeLocally: (group) => group.flush(request),
      forwardTo: (address) => this.options.link.flushShard(address, request),
    });
  }

  advanceRevisions(
    request: AdvanceRevisionsRequest,
    forwarded: boolean,
  ): Promise<AdvanceRevisionsReply> {
    return this.runAtGroupLeader(request.shardId, forwarded, {
      executeLocally: (group) => group.advanceRevisions(request),
      forwardTo: (address, remainingMs) =>
        this.options.link.advanceRevisions(address, request, remainingMs),
    });
  }

  /** Applies migration steps at the shard's leader, and resolves with the resulting slot states. */
  stepMigration(
    request: StepMigrationRequest,
    forwarded: boolean,
    timeoutMs?: number,
  ): Promise<StepMigrationReply> {
    const call = {
      executeLocally: (group: AdminGroup) => group.stepMigration(request),
      forwardTo: (address: string, remainingMs: number) =>
        this.options.link.stepMigration(address, request, remainingMs),
    };
    return this.runAtGroupLeader(request.shardId, forwarded, call, timeoutMs);
  }

  /** Returns the state hash of the local replica. This request is never forwarded. */
  async replicaHash({ groupId: id, atIndex = 0 }: ReplicaHashRequest): Promise<ReplicaHashReply> {
    const groups = this.options.groups();
    const group = groups.find((each) => each.id === id);
    if (group === undefined)
      throw invalid(
        `no group ${id} on this node: it has ${groups.map((each) => each.id).join(', ')}`,
      );
    if (atIndex === 0) return toHashReply(await group.hash());
    const found = group.hashAt(atIndex);
    if (found.kind === 'hash') return toHashReply(found.hash);
    if (found.kind === 'pending') {
      const { appliedIndex, hashedBytes } = found;
      return { appliedIndex, hashedBytes, hash: '', keys: 0, pending: true };
    }
    throw invalid(
      `this replica of group ${id} has no hash of index ${atIndex}: it was restarted, skipped the index ` +
        'with a snapshot, has replaced the hash by newer ones, or was not asked for it in time: check again',
    );
  }

  private async transferAndAwaitNewLeader(
    group: AdminGroup,
    toReplica: number,
  ): Promise<TransferLeaderReply> {
    const { clock } = this.options;
    const { replicaId, voters, learners } = group.status();
    if (toReplica === replicaId) return { leaderNode: group.leaderNode() ?? 0 };
    if (voters.length + learners.length === 1)
      throw invalid(
        `${describeGroup(group.id)} has only one replica, so its leader cannot change: add a replica first`,
      );
    if (!group.transferLeadership(toReplica)) {
      const whom = toReplica === 0 ? 'no other voter' : `replica ${toReplica} is not a voter that`;
      throw new KvError(`${describeGroup(group.id)}: ${whom} can take over now: try again later`, {
        code: 'KV_UNAVAILABLE',
        outcome: 'notApplied',
        retryAfterMs: 1000,
      });
    }
    const deadline = clock.monotonicMs() + transferTimeoutMs;
    let leaderNode = group.leaderNode();
    while (group.isLeader() || leaderNode === undefined) {
      if (clock.monotonicMs() > deadline)
        throw new KvError(
          `${describeGroup(group.id)}: the new leader did not take over in time: it may lag; try again`,
          { code: 'KV_UNAVAILABLE', outcome: 'notApplied', retryAfterMs: 1000 },
        );
      await this.waitRetryDelay();
      leaderNode = group.leaderNode();
    }
    return { leaderNode };
  }

  private runAtGroupLeader<T>(
    id: number,
    forwarded: boolean,
    {
      executeLocally,
      forwardTo,
    }: {
      executeLocally(group: AdminGroup): Promise<T>;
      /** Forwards the request; `remainingMs` is the rest of the caller's timeout. */
      forwardTo(address: string, remainingMs: number): Promise<T>;
    },
    timeoutMs?: number,
  ): Promise<T> {
    const findLocalGroup = (): AdminGroup | undefined =>
      this.options.groups().find((each) => each.id === id);
    return runAtLeader(this.options.clock, {
      forwarded,
      ...(timeoutMs === undefined ? {} : { timeoutMs }),
      executeLocally: () => {
        const group = findLocalGroup();
        return group?.isLeader() === true ? executeLocally(group) : undefined;
      },
      forwardTo,
      addresses: () => this.listGroupAddresses(id, findLocalGroup()),
      notLeaderError: () => this.notLeaderError(id, findLocalGroup()),
    });
  }

  private waitRetryDelay(): Promise<void> {
    return new Promise((resolve) => {
      this.options.clock.after(retryDelayMs, resolve);
    });
  }

  /** Returns the client addresses of the group's nodes, with the known leader first. */
  private listGroupAddresses(
    id: number,
    findLocalGroup: AdminGroup | undefined,
  ): readonly string[] {
    const { view, findAddress } = this.options;
    const { topology } = view;
    const shard = findShard(topology, id);
    if (shard === undefined && id !== metadataGroup)
      throw invalid(`cluster '${topology.clusterId}' has no shard ${id}: see quorate shard list`);
    const { replicas } = shard ?? { replicas: topology.metadata };
    const nodes = replicas.map(({ node }): number => node);
    const leader = findLocalGroup?.leaderNode();
    const sorted = leader === undefined ? nodes : [leader, ...nodes.filter((n) => n !== leader)];
    return sorted.map(findAddress).filter((address) => address !== undefined);
  }

  private notLeaderError(id: number, findLocalGroup: AdminGroup | undefined): KvError {
    const leaderNode = findLocalGroup?.leaderNode() ?? 0;
    const leaderAddress = this.options.findAddress(leaderNode) ?? '';
    return leaderNode === 0
      ? new KvError(`${describeGroup(id)} has no reachable leader: try again`, {
          code: 'KV_UNAVAILABLE',
          outcome: 'notApplied',
          retryAfterMs: 200,
        })
      : new KvError(`this node does not lead ${describeGroup(id)}: ask its leader`, {
          code: 'KV_NOT_LEADER',
          outcome: 'notApplied',
          leaderNode,
          leaderAddress,
        });
  }
}

function describeGroup(id: number): string {
  return id === metadataGroup ? 'the metadata group' : `shard ${id}`;
}

function toHashReply({ appliedIndex, hash, keys }: ReplicaHash): ReplicaHashReply {
  return { appliedIndex, hash, keys, pending: false };
}
