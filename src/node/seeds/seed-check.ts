/**
 * Warns when too few of a node's `--seeds` are still members of its cluster. An empty node knows only
 * that list, so the fault would otherwise show on the day that a disk is replaced.
 *
 * A seed that a member advertises is a member, whether it runs or not. Any other is a *stray* seed, and
 * is asked: it may be a second name of a member, or one name for several. For example, with the seeds
 * q0, q1 and q2, the warning appears once two of them are decommissioned.
 */
import { findNode, getNodeHost, type Topology } from '../../meta/topology/topology.js';
import { formatClusterIdentity } from '../../router/admission/cluster-guard.js';
import { groupBy } from '../../runtime/collections.js';
import type { SeedAnswer } from './protocol.js';
import type { NodeReport } from './report.js';

/** A node that has lost its disk needs a seed other than itself. */
const usableSeedsMin = 2;
/** The number of members that the warning suggests as seeds. */
const suggestedSeedsMax = 3;
/** The interval at which the stray seeds are asked. */
const askIntervalMs = 10_000;
/** A seed counts as gone after this many failures in a row, since a name server can fail once. */
const missesMax = 3;

export class SeedCheck {
  private readonly seeds: readonly string[];
  /** How often in a row each seed has not led to a member, although all members were connected. */
  private readonly misses = new Map<string, number>();
  /** The seeds that have led to a member that advertises another address. */
  private readonly aliases = new Set<string>();
  private nextAskMs = -Infinity;

  constructor(seeds: readonly string[]) {
    this.seeds = seeds;
  }

  /** Returns the seeds to ask now. Their answers go to `record`. */
  takeDueSeeds(topology: Topology, nowMs: number): readonly string[] {
    if (nowMs < this.nextAskMs) return [];
    this.nextAskMs = nowMs + askIntervalMs;
    return this.listStraySeeds(topology);
  }

  /** Unless `isEveryNodeConnected`, a silent seed may be a member that is down. */
  record(topology: Topology, answers: readonly SeedAnswer[], isEveryNodeConnected: boolean): void {
    for (const answer of answers) {
      const { address } = answer;
      if (answer.kind === 'report' && isMember(topology, answer.report)) {
        this.misses.delete(address);
        if (answer.report.node.clientAddress !== address) this.aliases.add(address);
      } else if (isEveryNodeConnected)
        this.misses.set(address, (this.misses.get(address) ?? 0) + 1);
    }
  }

  listWarnings(topology: Topology): readonly string[] {
    const gone = this.listStraySeeds(topology).filter((seed) => this.isGone(topology, seed));
    if (gone.length === 0) return [];
    const suggested = suggestSeeds(topology);
    if (this.seeds.length - gone.length >= Math.min(usableSeedsMin, suggested.length)) return [];
    return [
      `its --seeds list ${gone.join(', ')}, where this cluster has no node, so a new machine or a replaced ` +
        `disk may not find the cluster: use --seeds ${suggested.join()}`,
    ];
  }

  private listStraySeeds({ nodes }: Topology): readonly string[] {
    return this.seeds.filter(
      (seed) =>
        !nodes.some(({ clientAddress, state }) => clientAddress === seed && state !== 'removed'),
    );
  }

  private isGone({ nodes }: Topology, straySeed: string): boolean {
    if ((this.misses.get(straySeed) ?? 0) >= missesMax) return true;
    const wasRemoved = nodes.some(({ clientAddress }) => clientAddress === straySeed);
    return wasRemoved && !this.aliases.has(straySeed);
  }
}

/** A removed node that still runs answers too. A node that this topology lacks has joined since. */
function isMember(topology: Topology, { identity, nodeId }: NodeReport): boolean {
  return (
    identity === formatClusterIdentity(topology) && findNode(topology, nodeId)?.state !== 'removed'
  );
}

/** Returns the addresses of the oldest voting nodes that stay, on different hosts. */
function suggestSeeds({ nodes }: Topology): readonly string[] {
  const staying = nodes.filter(
    ({ state, role }) => state !== 'removed' && state !== 'draining' && role !== 'reader',
  );
  const hosts = [...groupBy(staying, getNodeHost).values()].slice(0, suggestedSeedsMax);
  return hosts.flatMap(([first]) => first?.clientAddress ?? []);
}
