/**
 * Decides whether a running node is ready, for `/readyz` and the gRPC health service.
 *
 * A rolling restart stops the next node as soon as this one is ready. A replica that merely knows
 * its leader may still lack minutes of log, and its group could not commit without the next node.
 * So each replica that the node starts with must first complete a ReadIndex request, which proves
 * that it has applied everything that was committed before the start. Later lag does not count,
 * because a node under load would otherwise drop out of its load balancer.
 */
import type { HostedGroup } from '../group/host.js';
import { metadataGroup } from '../meta/topology/topology.js';
import type { Clock } from '../observe/clock.js';
import type { PeerState } from '../transport/transport.js';
import type { NodeStatus } from './node-status.js';

type Replica = Pick<HostedGroup, 'id' | 'leaderNode' | 'readIndex'>;
type Peer = Pick<PeerState, 'node' | 'connected' | 'rejection'>;

export interface ReadinessSources {
  readonly clock: Clock;
  readonly infrastructure: {
    readonly host: { allGroups(): readonly Replica[] };
    readonly transport: { peers(): readonly Peer[] };
  };
}

const readRetryDelayMs = 50;
/**
 * How long after the start a metadata group without a leader keeps the node from being ready.
 * Shards serve without that group, so its outage must not keep restarted nodes from clients.
 */
const metadataLeaderWaitMs = 10_000;
/**
 * The handshake errors by which a peer rejects this node. The other errors mean that an unexpected
 * process listens at the peer's address.
 */
const rejectionsOfThisNode = new Set(['OTHER_DIRECTORY', 'UNKNOWN_NODE', 'RUNS_TWICE', 'TOO_OLD']);

export class Readiness {
  private readonly sources: ReadinessSources;
  private readonly status: Pick<NodeStatus, 'describeRemoval' | 'notReadyReason'>;
  private readonly catchingUp = new Set<Replica>();
  private startedMs = 0;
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

  /** Returns the reason why the node should get no requests now, or undefined if it is ready. */
  notReadyReason(): string | undefined {
    if (this.isStopping) return 'the node is shutting down';
    // The peers also reject a removed node, but only the message about its removal names the remedy.
    return (
      this.status.describeRemoval() ??
      this.describeRejection() ??
      this.status.notReadyReason() ??
      this.describeCatchUp()
    );
  }

  private waitForCatchUp(replica: Replica): void {
    if (this.isStopping) return;
    replica.readIndex({ lease: false }, (outcome) => {
      if (outcome.kind === 'ready' || outcome.reason === 'closed') this.catchingUp.delete(replica);
      else
        this.sources.clock.after(readRetryDelayMs, () => {
          this.waitForCatchUp(replica);
        });
    });
  }

  private describeCatchUp(): string | undefined {
    const waitsForMetadata =
      this.sources.clock.monotonicMs() - this.startedMs < metadataLeaderWaitMs;
    for (const { id, leaderNode } of this.catchingUp) {
      if (id !== metadataGroup) return `its replica of shard ${id} is catching up`;
      if (leaderNode !== undefined || waitsForMetadata)
        return 'its replica of the metadata group is catching up';
    }
    return undefined;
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
