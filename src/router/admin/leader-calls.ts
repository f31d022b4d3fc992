/**
 * Admin RPCs that only a group's leader can execute: those with `leaderOf` in `wire/rpc.ts`. Any
 * node accepts them, and forwards them one hop if it is not the leader.
 */
import type { RpcMethod } from '../../../proto/rpc-method.js';
import type { ClusterView } from '../../cluster/cluster-view.js';
import { invalid, notAppliedError, unavailableError, type KvError } from '../../runtime/errors.js';
import type { Group } from '../../group/group.js';
import { metadataGroup, findShard, listPossibleMembers } from '../../meta/topology/topology.js';
import type { Clock } from '../../runtime/clock.js';
import { rpc, type RpcKey, type RpcReply, type RpcRequest } from '../../wire/rpc.js';
import { locateNodes, type Destination } from '../forwarding/forwarder.js';
import type { NodeLink } from '../forwarding/node-link.js';
import { runAtLeader } from './run-at-leader.js';

export type LeaderRpcKey = RpcKey<{ leaderOf: string }>;

/** The handlers, which are called only while this node leads the group. They reject with KvError. */
export type LeaderHandlers = {
  readonly [Key in LeaderRpcKey]: (request: RpcRequest<Key>) => Promise<RpcReply<Key>>;
};

/** The same table, typed so that the compiler relates each row to its handler. */
const leaderRpcs: {
  readonly [Key in LeaderRpcKey]: RpcMethod<RpcRequest<Key>, RpcReply<Key>> & {
    readonly leaderOf: keyof RpcRequest<Key>;
  };
} = rpc;

export const leaderRpcKeys = (Object.keys(rpc) as readonly RpcKey[]).filter(
  (key): key is LeaderRpcKey => 'leaderOf' in rpc[key],
);

type LocalGroup = Pick<Group<unknown>, 'isLeader' | 'leaderNode'>;

export interface LeaderCallsOptions {
  readonly handlers: LeaderHandlers;
  /** Returns this node's replica of a Raft group, if it has one. */
  readonly findGroup: (id: number) => LocalGroup | undefined;
  /** This node's current knowledge of the topology. */
  readonly view: ClusterView;
  /** The client for admin RPCs to other nodes. */
  readonly link: Pick<NodeLink, 'call'>;
  readonly clock: Clock;
  /** Returns a node's client address, or undefined if it is unknown. */
  readonly findAddress: (node: number) => string | undefined;
}

interface LeaderCallOptions {
  /** True if another node forwarded the request, which is then not forwarded again. */
  readonly forwarded?: boolean;
  /** Limits all attempts together. Without it, each forwarded attempt has the timeout of its row. */
  readonly timeoutMs?: number | undefined;
}

export class LeaderCalls {
  private readonly options: LeaderCallsOptions;

  constructor(options: LeaderCallsOptions) {
    this.options = options;
  }

  /** Executes an RPC at the leader of the group that its request names. Rejects with KvError. */
  call<Key extends LeaderRpcKey>(
    key: Key,
    request: RpcRequest<Key>,
    { forwarded = false, timeoutMs }: LeaderCallOptions = {},
  ): Promise<RpcReply<Key>> {
    const { handlers, findGroup, link, clock } = this.options;
    const method = leaderRpcs[key];
    const id = Number(request[method.leaderOf]);
    return runAtLeader(clock, {
      forwarded,
      ...(timeoutMs === undefined ? {} : { timeoutMs }),
      executeLocally: () => (findGroup(id)?.isLeader === true ? handlers[key](request) : undefined),
      forwardTo: (to, remainingMs) =>
        link.call(to, method, request, timeoutMs === undefined ? {} : { withinMs: remainingMs }),
      listDestinations: () => this.listGroupNodes(id, findGroup(id)),
      notLeaderError: () => this.notLeaderError(id, findGroup(id)),
    });
  }

  /** Returns the group's nodes, with the known leader first. */
  private listGroupNodes(id: number, group: LocalGroup | undefined): readonly Destination[] {
    const { view, findAddress } = this.options;
    const { topology } = view;
    const shard = findShard(topology, id);
    if (shard === undefined && id !== metadataGroup)
      throw invalid(`cluster '${topology.clusterId}' has no shard ${id}: see quorate shard list`);
    const replicas = shard ? listPossibleMembers(topology, shard) : topology.metadata;
    const nodes = replicas.map(({ node }): number => node);
    const leader = group?.leaderNode;
    const sorted = leader === undefined ? nodes : [leader, ...nodes.filter((n) => n !== leader)];
    return locateNodes(sorted, findAddress);
  }

  private notLeaderError(id: number, group: LocalGroup | undefined): KvError {
    const leaderNode = group?.leaderNode ?? 0;
    const leaderAddress = this.options.findAddress(leaderNode) ?? '';
    return leaderNode === 0
      ? unavailableError(`${describeGroup(id)} has no reachable leader: try again`, {
          retryAfterMs: 200,
        })
      : notAppliedError(
          'KV_NOT_LEADER',
          `this node does not lead ${describeGroup(id)}: ask its leader`,
          { leaderNode, leaderAddress },
        );
  }
}

export function describeGroup(id: number): string {
  return id === metadataGroup ? 'the metadata group' : `shard ${id}`;
}
