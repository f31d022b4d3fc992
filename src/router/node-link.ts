/** The client for admin RPCs to other nodes. It shares its connections with forwarded requests. */
import { type RpcMethod } from '../../proto/definitions.js';
import type {
  AdvanceRevisionsReply,
  AdvanceRevisionsRequest,
  ChangeClusterReply,
  ChangeClusterRequest,
  DiscoverReply,
  FlushShardReply,
  FlushShardRequest,
  JoinReply,
  JoinRequest,
  ShardFiguresReply,
  ShardFiguresRequest,
  ShardReplicationReply,
  ShardReplicationRequest,
  StatusReply,
  StepMigrationReply,
  StepMigrationRequest,
  TakeHashReply,
  TakeHashRequest,
  TopologyReply,
  TransferLeaderReply,
  TransferLeaderRequest,
} from '../../proto/messages.js';
import type { Permissions } from '../auth/permissions.js';
import { KvError } from '../errors.js';
import type { Clock } from '../observe/clock.js';
import type { RpcForwarder } from './forwarder.js';
import { toKvError } from '../wire/status.js';
import { rpc } from '../wire/rpc.js';

const defaultTimeoutMs = 2000;
/** A flush reads the session records of every slot, which can take long on a slow disk. */
const flushTimeoutMs = 60_000;

/** Sends admin RPCs without retrying. Every method rejects with KvError. */
export class NodeLink {
  private readonly forwarder: RpcForwarder;
  private readonly clock: Clock;

  constructor(forwarder: RpcForwarder, clock: Clock) {
    this.forwarder = forwarder;
    this.clock = clock;
  }

  discover(address: string): Promise<DiscoverReply> {
    return this.call(address, rpc.discover, {}, { asOrigin: true });
  }

  join(address: string, request: JoinRequest): Promise<JoinReply> {
    return this.call(address, rpc.join, request, { asOrigin: true });
  }

  changeCluster(address: string, request: ChangeClusterRequest): Promise<ChangeClusterReply> {
    return this.call(address, rpc.changeCluster, request);
  }

  /** Fetches the topology. The reply omits the document if the peer's version is `knownVersion`. */
  getTopology(address: string, knownVersion = 0, knownDigest = 0): Promise<TopologyReply> {
    return this.call(address, rpc.getTopology, { knownVersion, knownDigest });
  }

  async getPermissions(address: string): Promise<Permissions> {
    const { document } = await this.call(address, rpc.getRights, {});
    return JSON.parse(document) as Permissions;
  }

  getStatus(address: string, withinMs = defaultTimeoutMs): Promise<StatusReply> {
    return this.call(address, rpc.status, {}, { withinMs });
  }

  transferLeader(address: string, request: TransferLeaderRequest): Promise<TransferLeaderReply> {
    return this.call(address, rpc.transferLeader, request);
  }

  takeHash(address: string, request: TakeHashRequest): Promise<TakeHashReply> {
    return this.call(address, rpc.takeHash, request);
  }

  getShardStats(address: string, request: ShardFiguresRequest): Promise<ShardFiguresReply> {
    return this.call(address, rpc.shardFigures, request);
  }

  getShardReplication(
    address: string,
    request: ShardReplicationRequest,
    withinMs: number,
  ): Promise<ShardReplicationReply> {
    return this.call(address, rpc.shardReplication, request, { withinMs });
  }

  flushShard(address: string, request: FlushShardRequest): Promise<FlushShardReply> {
    return this.call(address, rpc.flushShard, request, { withinMs: flushTimeoutMs });
  }

  advanceRevisions(
    address: string,
    request: AdvanceRevisionsRequest,
    withinMs: number,
  ): Promise<AdvanceRevisionsReply> {
    return this.call(address, rpc.advanceRevisions, request, { withinMs });
  }

  /** Sends migration steps, and fails if no reply arrives within `withinMs`. */
  stepMigration(
    address: string,
    request: StepMigrationRequest,
    withinMs: number,
  ): Promise<StepMigrationReply> {
    return this.call(address, rpc.stepMigration, request, { withinMs });
  }

  call<Q extends object, R extends object>(
    address: string,
    { path, request, reply }: RpcMethod<Q, R>,
    message: Q,
    { asOrigin = false, withinMs = defaultTimeoutMs } = {},
  ): Promise<R> {
    return new Promise((resolve, reject) => {
      const call = {
        deadlineMs: this.clock.monotonicMs() + withinMs,
        forwarded: false,
        ended: false,
        mayHaveApplied: false,
      };
      const bytes = request.encode(message);
      // Use a local timer, because a connection to a partitioned node can take minutes to fail.
      const cancel = this.clock.after(withinMs, () => {
        const text = `node at ${address}: no answer within ${Math.round(withinMs)} ms`;
        reject(new KvError(text, { code: 'KV_DEADLINE', outcome: 'unknown' }));
      });
      const forwardRequest = { address, path, request: bytes, call, asOrigin };
      this.forwarder.forward(forwardRequest, (error, answer) => {
        cancel();
        if (error !== undefined) reject(error);
        else
          try {
            resolve(reply.decode(answer ?? new Uint8Array()));
          } catch (malformed) {
            reject(toKvError(malformed));
          }
      });
    });
  }
}
