/**
 * Zone-aware routing: chooses a node of the client's own zone for a read that any replica can serve.
 *
 * The zone is only a preference. For example, if its only node times out, reads go to the voters of the
 * other zones for the next ten seconds, and then for as long as the cluster reports that node as down.
 */
import { inspect } from 'node:util';
import type { NodeInfo, ShardInfo } from '../../../proto/messages.js';

/** A node that has failed a request is not preferred for this long. */
export const failurePauseMs = 10_000;

/** A stream waits for a node of the zone for this share of its time, which leaves the rest for another node. */
export const nearbyTimeShare = 0.5;

export const zoneFormat = "the nodes' --zone, which has 1 to 64 characters and no = or comma";

export function isZone(value: unknown): boolean {
  return typeof value === 'string' && /^[^=,]{1,64}$/.test(value);
}

export class NearbyNodes {
  private readonly label: string;
  private readonly nowMs: () => number;
  /** These nodes of the zone are up. */
  private nodes: readonly NodeInfo[] = [];
  /** This map has the time of each node's last failure, by node id. */
  private readonly failedAtMs = new Map<number, number>();
  private roundRobinCounter = 0;

  /** Throws RangeError for an invalid zone. `nowMs` must be a monotonic clock. */
  constructor(zone: string, nowMs: () => number) {
    if (!isZone(zone)) throw new RangeError(`zone must be ${zoneFormat}, got ${inspect(zone)}`);
    this.label = `zone=${zone}`;
    this.nowMs = nowMs;
  }

  /** `Routes` calls this with all nodes of the cluster whenever one of them changes. */
  update(nodes: readonly NodeInfo[]): void {
    this.nodes = nodes.filter(({ state, labels }) => state === 'up' && labels.includes(this.label));
  }

  /** Picks the zone's usable nodes in turn. If a shard is given, only those with a replica of it count. */
  pickEndpoint(shard: ShardInfo | undefined): string | undefined {
    for (let n = 0; n < this.nodes.length; n++) {
      const node = this.nodes[this.roundRobinCounter++ % this.nodes.length];
      if (node === undefined || this.hasJustFailed(node)) continue;
      if (shard === undefined || node.role === 'reader' || shard.nodes.includes(node.nodeId))
        return node.clientAddress;
    }
    return undefined;
  }

  recordFailure(endpoint: string): void {
    const node = this.nodes.find(({ clientAddress }) => clientAddress === endpoint);
    if (node !== undefined) this.failedAtMs.set(node.nodeId, this.nowMs());
  }

  private hasJustFailed({ nodeId }: NodeInfo): boolean {
    const failedAtMs = this.failedAtMs.get(nodeId);
    return failedAtMs !== undefined && this.nowMs() < failedAtMs + failurePauseMs;
  }
}
