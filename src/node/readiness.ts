/**
 * Decides whether a running node is ready, for `/readyz` and the gRPC health service.
 *
 * A rolling restart stops the next node as soon as this one is ready. A replica that merely knows
 * its leader may still lack minutes of log, and its group could not commit without the next node.
 * So each replica that the node starts with must first complete a ReadIndex request, which proves
 * that it has applied everything that was committed before the start. Later lag does not count,
 * because a node under load would otherwise drop out of its load balancer. The exception is a read
 * replica, which no commit waits for, and which can therefore fall behind without limit.
 *
 * Once a node has been ready, only a cause on the node itself makes it unready. A shard
 * without a quorum affects all nodes alike, and would leave the other shards without an endpoint.
 */
import { findLevelRefusal } from '../cluster/level-raiser.js';
import type { HostedGroup } from '../group/host.js';
import { metadataGroup, type Topology } from '../meta/topology/topology.js';
import { nameGroups } from '../overview/overview.js';
import type { Clock } from '../runtime/clock.js';
import { isReaderNode } from '../meta/topology/readers.js';
import type { PeerState } from '../transport/transport.js';
import type { NodeStatus } from './node-status.js';

type Replica = Pick<
  HostedGroup,
  'id' | 'leaderNode' | 'readIndex' | 'isQuarantined' | 'isBeingRebuilt'
>;
type Peer = Pick<PeerState, 'node' | 'connected' | 'rejection'>;

export interface ReadinessSources {
  readonly clock: Clock;
  readonly view: { readonly topology: Topology };
  readonly retention: { readonly isBackfilling: boolean };
  readonly infrastructure: {
    readonly host: { allGroups(): readonly Replica[] };
    readonly transport: { peers(): readonly Peer[] };
  };
}

const readRetryDelayMs = 50;
/**
 * After its start, a node waits this long for a Raft group without a leader, and then serves the
 * other groups. Otherwise one group's outage would keep clients away from every restarted node.
 * Only `/readyz` waits longer, and only for shards.
 */
const leaderWaitMs = 10_000;
/**
 * The handshake errors by which a peer rejects this node. The other errors mean that an unexpected
 * process listens at the peer's address.
 */
const rejectionsOfThisNode = new Set(['OTHER_DIRECTORY', 'UNKNOWN_NODE', 'RUNS_TWICE', 'TOO_OLD']);

export class Readiness {
  private readonly sources: ReadinessSources;
  private readonly status: Pick<
    NodeStatus,
    'describeRemoval' | 'describeStartup' | 'describeLag' | 'listPeerWarnings'
  >;
  private readonly catchingUp = new Set<Replica>();
  private startedMs = 0;
  private hasBeenReady = false;
  private hasServed = false;
  private isStopping = false;

  /** `status` reports the problems of the node's membership and shards. */
  constructor(sources: ReadinessSources, status: Readiness['status']) {
    this.sources = sources;
    this.status = status;
  }

  /** Called once, when the node has opened its replicas and ports. */
  start(): void {
    this.startedMs = this.sources.clock.monotonicMs();
    for (const replica of this.sources.infrastructure.host.allGroups()) {
      this.catchingUp.add(replica);
      this.waitForCatchUp(replica);
    }
  }

  markStopping(): void {
    this.isStopping = true;
  }

  /** Returns the reason why `/readyz` fails, or undefined if the node is ready. */
  notReadyReason(): string | undefined {
    const reason =
      this.describeExclusion() ??
      (this.hasBeenReady ? this.describeIsolation() : this.status.describeStartup()) ??
      this.describeRepair() ??
      this.describeCatchUp() ??
      this.status.describeLag() ??
      this.describeBackfill();
    this.hasBeenReady ||= reason === undefined;
    return reason;
  }

  /**
   * Returns the reason why gRPC clients should avoid the node, or undefined if they can use it. A
   * node that starts while one of its shards has no quorum is not ready, but it serves the other
   * shards.
   */
  notServingReason(): string | undefined {
    let reason = this.notReadyReason();
    if (reason !== undefined && this.hasLeaderWaitEnded()) {
      const options = { skipsLeaderless: true };
      reason = this.describeExclusion() ?? this.describeIsolation() ?? this.status.describeLag();
      if (!this.hasServed)
        reason ??= this.status.describeStartup(options) ?? this.describeCatchUp(options);
    }
    this.hasServed ||= reason === undefined;
    return reason;
  }

  private hasLeaderWaitEnded(): boolean {
    return this.sources.clock.monotonicMs() - this.startedMs >= leaderWaitMs;
  }

  /** Describes a node that is stopping, was removed, is rejected by its peers, or waits for the serving level. */
  private describeExclusion(): string | undefined {
    if (this.isStopping) return 'the node is shutting down';
    // The peers also reject a removed node, but only the message about its removal names the remedy.
    return (
      this.status.describeRemoval() ??
      this.describeRejection() ??
      findLevelRefusal(this.sources.view.topology)?.message
    );
  }

  /** A minority of the nodes may hold the majority of a shard, and then still serves that shard. */
  private describeIsolation(): string | undefined {
    const { host, transport } = this.sources.infrastructure;
    const { topology } = this.sources.view;
    const peers = transport.peers().filter(({ node }) => !isReaderNode(topology, node));
    const lost = new Set(peers.filter((peer) => !peer.connected).map(({ node }) => node));
    const reachesLeader = ({ leaderNode }: Replica): boolean =>
      leaderNode !== undefined && !lost.has(leaderNode);
    if (2 * lost.size <= peers.length || host.allGroups().some(reachesLeader)) return undefined;
    const text = `it is isolated: it reaches no leader, and ${peers.length - lost.size} of ${peers.length} other nodes`;
    return [text, ...this.status.listPeerWarnings()].join('. It ');
  }

  /**
   * A rolling restart must not stop another voter during a rebuild. A quarantine alone never counts,
   * because several nodes can have one, while only one is repaired at a time.
   */
  private describeRepair(): string | undefined {
    const replica = this.sources.infrastructure.host
      .allGroups()
      .find((each) => each.isBeingRebuilt);
    return replica && `its replica of ${nameGroups([replica.id])} is being rebuilt`;
  }

  private waitForCatchUp(replica: Replica): void {
    if (this.isStopping) return;
    // A quarantine may last until an operator acts, and the node forwards the requests meanwhile.
    if (replica.isQuarantined) {
      this.catchingUp.delete(replica);
      return;
    }
    replica.readIndex({ lease: false }, (outcome) => {
      if (outcome.kind === 'ready' || outcome.reason === 'closed') this.catchingUp.delete(replica);
      else
        this.sources.clock.after(readRetryDelayMs, () => {
          this.waitForCatchUp(replica);
        });
    });
  }

  private describeCatchUp({ skipsLeaderless = false } = {}): string | undefined {
    for (const { id, leaderNode } of this.catchingUp) {
      if (skipsLeaderless && leaderNode === undefined) continue;
      if (id !== metadataGroup) return `its replica of shard ${id} is catching up`;
      if (leaderNode !== undefined || !this.hasLeaderWaitEnded())
        return 'its replica of the metadata group is catching up';
    }
    return undefined;
  }

  /** The next node of a rolling replacement may have the only copy of the events that this one lacks. */
  private describeBackfill(): string | undefined {
    if (this.hasBeenReady || !this.sources.retention.isBackfilling) return undefined;
    return 'it is copying the watch history from other replicas';
  }

  /** One confused peer must not make a node unready, so the peers that accept it can outvote it. */
  private describeRejection(): string | undefined {
    const peers = this.sources.infrastructure.transport.peers();
    const rejecting = peers.filter(({ rejection }) =>
      rejectionsOfThisNode.has(rejection?.code ?? ''),
    );
    const [first] = rejecting;
    if (first === undefined || rejecting.length < peers.filter((peer) => peer.connected).length)
      return undefined;
    return `node ${first.node} rejects this node: ${first.rejection?.message}`;
  }
}
