/**
 * Tracks the identity of this node's cluster, which tells it from another cluster with the same
 * name. Such a cluster appears if all seeds lose their disks and bootstrap again. The peer
 * handshake refuses its nodes, and this class reports them to the operator.
 */
import type { Config } from '../config/config.js';
import { IdentityMismatch } from '../config/identity.js';
import type { Topology } from '../meta/topology/topology.js';
import type { Clock } from '../runtime/clock.js';
import type { Log } from '../observe/log.js';
import { formatClusterIdentity } from '../router/admission/cluster-guard.js';
import type { ClusterCheck } from '../transport/handshake.js';

/** A conflict is reported for this long after the last refusal. Peers retry every second. */
const conflictReportMs = 30_000;

export class ClusterIdentity implements ClusterCheck {
  /**
   * The cluster's identity from the topology. Until one arrives, it is `--expect-cluster` or empty.
   */
  identity: string;
  readonly clusterId: string;
  private readonly clock: Clock;
  private readonly log: Log;
  private lastConflict = { text: '', untilMs: 0 };

  constructor(config: Pick<Config, 'clusterId' | 'expectCluster'>, clock: Clock, log: Log) {
    this.identity = config.expectCluster ?? '';
    this.clusterId = config.clusterId;
    this.clock = clock;
    this.log = log;
  }

  /** Describes a recent conflict and its remedy, or is empty. */
  get conflict(): string {
    const { text, untilMs } = this.lastConflict;
    return this.clock.monotonicMs() < untilMs ? text : '';
  }

  /** Takes the identity from a topology. Returns an error if another one was expected. */
  adopt(topology: Topology): IdentityMismatch | undefined {
    const found = formatClusterIdentity(topology);
    if (this.identity === '') this.identity = found;
    if (found === '' || found === this.identity) return undefined;
    return new IdentityMismatch(
      `this node belongs to cluster ${found}, not ${this.identity}: correct --expect-cluster or --data-directory`,
    );
  }

  onConflict(other: string): void {
    const text =
      `belongs to cluster ${this.identity}, but has met a node of cluster ${other}. If all seeds lost their ` +
      'disks, they have created a new, empty cluster: stop them, and run `quorate recover` on the survivors';
    if (this.conflict === '') this.log('error', { other }, `this node ${text}`);
    this.lastConflict = { text, untilMs: this.clock.monotonicMs() + conflictReportMs };
  }
}
