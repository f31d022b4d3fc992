/**
 * Decides the supervisor's next step for one instance, from the topology and the instance's
 * directory. The function is pure and stateless, so a restarted supervisor continues where the
 * previous one stopped.
 */
import { instanceLabel } from '../config/instance-label.js';
import { findRunningDrain } from '../meta/commands/operations.js';
import { listVotingNodes } from '../meta/topology/readers.js';
import type { NodeRecord, Topology } from '../meta/topology/topology.js';

export type Labels = NodeRecord['labels'];

/** The observed state from which the supervisor chooses its next step for one instance. */
export interface InstanceFacts {
  readonly topology: Topology;
  /** The number of the instance on its host, starting at 1. */
  readonly instance: number;
  /** The desired number of instances on this host. */
  readonly count: number;
  /** The instance's node, or undefined if it has not joined the cluster yet. */
  readonly node: NodeRecord | undefined;
  /** The node of instance 1, whose `host` label applies to all instances. */
  readonly firstNode: NodeRecord;
  /** The labels given in the server options. */
  readonly labels: Labels;
  /** True if a supervisor has started to drain this instance. */
  readonly isLeaving: boolean;
}

export type InstanceStep =
  | { readonly kind: 'none' | 'join' | 'delete' }
  | { readonly kind: 'label'; readonly node: number; readonly labels: Labels }
  | { readonly kind: 'drain' | 'undrain' | 'remove'; readonly node: number }
  | { readonly kind: 'wait' | 'stop'; readonly reason: string };

export function nextInstanceStep(facts: InstanceFacts): InstanceStep {
  const { instance, count, node, firstNode, isLeaving } = facts;
  if (node === undefined) return chooseJoinStep(facts);
  if (node.state === 'removed') {
    if (instance > count || isLeaving) return { kind: 'delete' };
    const reason = `node ${node.id} was removed from the cluster: delete its files to make it a new node`;
    return { kind: instance === 1 ? 'wait' : 'stop', reason };
  }
  if (instance > count) return chooseLeaveStep(facts.topology, node);
  if (isLeaving) return { kind: 'undrain', node: node.id };
  const host =
    firstNode.labels['host'] ??
    node.labels['host'] ??
    facts.labels['host'] ??
    `node-${firstNode.id}`;
  if (node.labels['host'] === host && node.labels[instanceLabel] === String(instance))
    return { kind: 'none' };
  const labels = { ...facts.labels, ...node.labels, host, [instanceLabel]: String(instance) };
  return { kind: 'label', node: node.id, labels };
}

/**
 * Lets a new instance join only after instance 1 has a `host` label. Otherwise the cluster would
 * count this machine as two hosts.
 */
function chooseJoinStep({ firstNode }: InstanceFacts): InstanceStep {
  if (firstNode.labels['host'] === undefined || firstNode.state === 'removed')
    return { kind: 'none' };
  return { kind: 'join' };
}

function chooseLeaveStep(topology: Topology, { id, state }: NodeRecord): InstanceStep {
  if (state !== 'draining') return { kind: 'drain', node: id };
  const drain = findRunningDrain(topology, id);
  if (drain === undefined) return { kind: 'remove', node: id };
  const unavailable = listVotingNodes(topology).filter(
    (node) => node.state === 'suspect' || node.state === 'down',
  );
  const parts = [`node ${id} serves until its replicas have moved`, drain.progress];
  if (unavailable.length > 0)
    parts.push(
      'a replica moves only while the others of its shard are up: start or replace node ' +
        unavailable.map((node) => node.id).join(', '),
    );
  return { kind: 'wait', reason: parts.filter((part) => part !== '').join('; ') };
}

/** Lists the nodes in `nodes` that are receiving a replica from another node in `nodes`. */
export function listReceivingNodes(
  { operations }: Topology,
  nodes: readonly number[],
): readonly number[] {
  return operations.flatMap(({ state, replacement }) => {
    if (state !== 'running' || replacement === undefined) return [];
    const { from, to } = replacement;
    return nodes.includes(from.node) && nodes.includes(to.node) ? to.node : [];
  });
}
