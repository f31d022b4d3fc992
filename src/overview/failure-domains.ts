/**
 * A failure domain is a set of nodes that can fail together: a node, a host or a zone. A host without
 * the label `zone` is its own zone.
 */
import type { NodeInfo } from '../../proto/messages.js';
import { findMachine } from '../config/labels.js';
import type { NodeStatus } from './overview.js';

/** Returns the display name of a node's domain, such as 'zone a'. */
export type GetDomain = (node: NodeInfo) => string;

export function findLabel({ labels }: NodeInfo, name: string): string | undefined {
  return labels.find((label) => label.startsWith(`${name}=`))?.slice(name.length + 1);
}

/** Returns the host on which a group can have only one replica. A node without the label is its own. */
export function getHost(node: NodeInfo): string {
  const label = findLabel(node, 'host');
  return label === undefined ? `node ${node.nodeId}` : `host ${label}`;
}

/** Works like `getHost`, but nodes without the label fail together if they share an address. */
export function getMachine(node: NodeInfo): string {
  const machine = findMachine(findLabel(node, 'host'), node.peerAddress);
  return machine === undefined ? `node ${node.nodeId}` : `host ${machine}`;
}

export function getZone(node: NodeInfo): string {
  const label = findLabel(node, 'zone');
  return label === undefined ? getMachine(node) : `zone ${label}`;
}

export function hasZone({ node }: NodeStatus): boolean {
  return findLabel(node, 'zone') !== undefined;
}

export function isUp({ node, reply }: NodeStatus): boolean {
  return node.state === 'up' && reply !== undefined;
}

/** Lists the nodes that are meant to hold replicas, even if they are down at the moment. */
export function listStayingNodes(nodes: readonly NodeStatus[]): readonly NodeStatus[] {
  return nodes.filter(({ node }) => node.state !== 'draining');
}

/** Groups nodes by one kind of failure domain, such as their zone. */
export class FailureDomains {
  readonly count: number;
  private readonly domainByNode: ReadonlyMap<number, string>;

  constructor(nodes: readonly NodeStatus[], getDomain: GetDomain) {
    this.domainByNode = new Map(nodes.map(({ node }) => [node.nodeId, getDomain(node)]));
    this.count = new Set(this.domainByNode.values()).size;
  }

  /** Counts the given nodes in each domain that has any of them, and returns the largest count first. */
  countMembers(nodeIds: readonly number[]): readonly number[] {
    const counts = new Map<string, number>();
    for (const id of nodeIds) {
      const domain = this.domainByNode.get(id) ?? `node ${id}`;
      counts.set(domain, (counts.get(domain) ?? 0) + 1);
    }
    return [...counts.values()].sort((a, b) => b - a);
  }
}
