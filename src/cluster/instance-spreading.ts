/**
 * Evens out the replicas of a host over its instances (`quorate server --instances`). These moves change no failure
 * domain, so they do not wait for `spreadAfterMs`. They follow the rule of spreading.ts, which therefore never takes
 * one back. Pure.
 */
import { instanceLabel } from '../config/instance-label.js';
import { settingOf } from '../meta/settings.js';
import {
  hostOf,
  nodeOf,
  shardRecordOf,
  type NodeRecord,
  type ShardRecord,
  type Topology,
} from '../meta/topology.js';
import { isWhole, loadsOf, share, type Load, type ReplicaMove } from './spreading.js';

/** Shards that a host may choose from. Each costs a report, and other hosts may take some of them first. */
const choicesMax = 8;

export interface InstanceMove extends ReplicaMove {
  /** False while `spreadMax` replicas are on their way to this host. */
  readonly hasRoom: boolean;
}

const isInstance = ({ labels, state }: NodeRecord): boolean =>
  state === 'up' && instanceLabel in labels;

/** Tells whether the cluster has instances, and nothing more urgent to do than to balance them. */
export function balancesInstances(topology: Topology): boolean {
  const { nodes, settings } = topology;
  return nodes.some(isInstance) && settingOf(settings, 'spreadMax') > 0 && isWhole(topology);
}

/** Lists the choices for the next move. After one of them the list is out of date. */
export function instanceMoves(topology: Topology): readonly InstanceMove[] {
  if (!balancesInstances(topology)) return [];
  const loads = loadsOf(topology).filter(({ node }) => isInstance(node));
  const hosts = new Set(loads.map(({ node }) => hostOf(node)));
  return [...hosts].flatMap((host) => {
    const own = loads.filter(({ node }) => hostOf(node) === host);
    return movesOfHost(topology, own);
  });
}

/** Lists the shards with a replica that moves between two nodes of one host. */
export function movingWithinHost(topology: Topology): readonly ShardRecord[] {
  return topology.operations.flatMap(({ state, replacement }) => {
    if (state !== 'running' || replacement === undefined) return [];
    const [from, to] = [replacement.from, replacement.to].map(({ node }) => nodeOf(topology, node));
    if (from === undefined || to === undefined || hostOf(from) !== hostOf(to)) return [];
    return shardRecordOf(topology, replacement.shard) ?? [];
  });
}

function movesOfHost(
  { shards, operations, settings }: Topology,
  loads: readonly Load[],
): readonly InstanceMove[] {
  const [giver] = loads.toSorted((a, b) => share(b, -0.5) - share(a, -0.5));
  const [receiver] = loads.toSorted((a, b) => share(a, 0.5) - share(b, 0.5));
  if (giver === undefined || receiver === undefined) return [];
  if (share(giver, -0.5) <= share(receiver, 0.5)) return [];
  const running = operations.flatMap(({ state, replacement }) =>
    state === 'running' ? (replacement ?? []) : [],
  );
  const arriving = running.filter(({ to }) => loads.some(({ node }) => node.id === to.node));
  const hasRoom = arriving.length < settingOf(settings, 'spreadMax');
  return shards
    .filter(({ replicas }) => replicas.some(({ node }) => node === giver.node.id))
    .filter(({ id }) => !running.some(({ shard }) => shard === id))
    .slice(0, choicesMax)
    .map(({ id }) => ({ shard: id, from: giver.node.id, to: receiver.node.id, hasRoom }));
}
