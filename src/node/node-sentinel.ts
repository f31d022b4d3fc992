/** Connects the sentinels of the plain port and of the Sentinel port to this node's options, peers and shards. */
import { describeRemoval } from '../cluster/node-replacement.js';
import { formatAddress, resolvePlainAnnounceAddress, type Address } from '../config/address.js';
import { isRedisReplica } from '../resp/cluster/roles.js';
import type { RespListener } from '../resp/connection/resp-listener.js';
import type { PeerCalls } from '../resp/peers/peer-calls.js';
import { SentinelGroup } from '../resp/peers/sentinel-group.js';
import type { PubSubBroker } from '../resp/pubsub/broker.js';
import { Sentinel, type ShardPlacement } from '../resp/sentinel/sentinel.js';
import type { NodeComponents } from './components.js';

export interface NodeSentinelOptions {
  readonly components: NodeComponents;
  readonly broker: PubSubBroker;
  readonly listenAddress: Address;
  /** Returns the port's listener, once it is open. */
  readonly getListener: () => RespListener | undefined;
}

/** Call this before the transport starts, because peers learn the address in the handshake. */
export function createSentinel(options: NodeSentinelOptions): Sentinel {
  const { components, broker, listenAddress, getListener } = options;
  const { config, clock, log, announced, infrastructure } = components;
  const { node, transport } = infrastructure;
  const address = resolvePlainAnnounceAddress(
    listenAddress,
    config.redisPlainAnnounce,
    announced.clientAddress,
  );
  // With port 0, the port is unknown until the listener opens, which is too late for the peers.
  if (address.port !== 0) transport.sentinelAddress = formatAddress(address);
  return new Sentinel({
    clock,
    node,
    broker,
    masterName: config.redisSentinelName,
    clusterId: config.clusterId,
    getAddress: () => ({ ...address, port: address.port || (getListener()?.port ?? 0) }),
    listPeers: () => transport.peers(),
    isReader: (id) => isRedisReplica(components.view.topology, id),
    listShards: () => listShards(components),
    closeConnections: (ageMsMin) => void getListener()?.closeConnections(ageMsMin),
    onChange: (state) => {
      if (state === 'serving') log('info', {}, 'this node reaches its cluster again');
      else log('warn', {}, 'this node is cut off, and closes the connections of its plain port');
    },
  });
}

/**
 * Creates the sentinel of the Sentinel port. The first argument describes that port, and `own` is the
 * sentinel of this node's plain port.
 */
export function createSentinelGroup(
  { components, broker, listenAddress, getListener }: NodeSentinelOptions,
  own: Sentinel,
  calls: PeerCalls,
): SentinelGroup {
  const { config, announced } = components;
  const { host } =
    config.redisPlainAnnounce ??
    resolvePlainAnnounceAddress(listenAddress, undefined, announced.clientAddress);
  const getAddress = (): Address => ({ host, port: getListener()?.port ?? listenAddress.port });
  return new SentinelGroup({ own, calls, broker, getAddress });
}

function listShards({ view, shards, infrastructure }: NodeComponents): readonly ShardPlacement[] {
  if (describeRemoval(view.topology, infrastructure.node) !== undefined) return [];
  return view.topology.shards.map(({ id, replicas }) => ({
    replicas,
    leaderNode: shards.get(id)?.group.leaderNode,
  }));
}
