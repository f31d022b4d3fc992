/**
 * A census of the replicas that the nodes really run, from the status of each connected node. The
 * topology says which members a group should have, and a census which ones it has. For example,
 * after `shard remove-replica` the topology lacks a replica that the census still shows as a voter.
 */
import type { GroupStatusMessage, StatusReply } from '../../proto/messages.js';
import type { NodeId } from '../../raft/index.js';
import type { Clock } from '../runtime/clock.js';
import { groupBy } from '../runtime/collections.js';
import { pollUntil } from '../runtime/retry.js';
import { withTimeout } from '../runtime/waits.js';

/** How long a census waits for a node. A command that needs one must be answered within 2 s. */
const answerTimeoutMs = 1000;
const repeatIntervalMs = 100;

export type ReplicaStatus = Pick<
  GroupStatusMessage,
  | 'groupId'
  | 'replicaId'
  | 'role'
  | 'term'
  | 'commitIndex'
  | 'voters'
  | 'learners'
  | 'voterReplicas'
  | 'membershipCommitted'
  | 'restoring'
  | 'quarantine'
>;

export interface NodeAnswer extends Pick<StatusReply, 'mapVersion'> {
  readonly groups: readonly ReplicaStatus[];
}

export interface CensusEntry {
  readonly node: NodeId;
  readonly status: ReplicaStatus;
}

export interface CensusSource {
  readonly clock: Clock;
  /** Returns true for this node, and for every node that has a live connection to it. */
  readonly isConnected: (node: NodeId) => boolean;
  /** Rejects if the node does not answer. */
  readonly fetchStatus: (node: NodeId) => Promise<NodeAnswer>;
}

export class ReplicaCensus {
  /** The nodes that are connected, but have not answered in time. */
  readonly silentNodes: readonly NodeId[];
  private readonly answers: ReadonlyMap<number, NodeAnswer>;
  private readonly entriesByGroup: ReadonlyMap<number, readonly CensusEntry[]>;

  constructor(answers: ReadonlyMap<NodeId, NodeAnswer>, silentNodes: readonly NodeId[]) {
    this.answers = answers;
    this.silentNodes = silentNodes;
    const entries = [...answers].flatMap(([node, { groups }]) =>
      groups.map((status) => ({ node, status })),
    );
    this.entriesByGroup = groupBy(entries, ({ status }) => status.groupId);
  }

  /**
   * Asks those of the nodes that are connected. A node that does not have this version of the topology
   * yet is asked again, because a change often precedes the census by a moment. It never rejects.
   */
  static async take(
    nodes: readonly NodeId[],
    version: number,
    source: CensusSource,
  ): Promise<ReplicaCensus> {
    const asked = nodes.filter(source.isConnected);
    const answers = new Map<NodeId, NodeAnswer>();
    const times = { intervalMs: repeatIntervalMs, timeoutMs: answerTimeoutMs };
    const calls = asked.map((node) =>
      pollUntil(source.clock, times, async () => {
        const answer = await source.fetchStatus(node);
        answers.set(node, answer);
        return hasTopology(answer, version);
      }),
    );
    await withTimeout(source.clock, answerTimeoutMs, Promise.allSettled(calls), () => []);
    return new ReplicaCensus(
      new Map(answers),
      asked.filter((node) => !answers.has(node)),
    );
  }

  hasAnswered(node: number): boolean {
    return this.answers.has(node);
  }

  /** Returns true if the node had this topology or a newer one. */
  knowsTopology(node: number, version: number): boolean {
    const answer = this.answers.get(node);
    return answer !== undefined && hasTopology(answer, version);
  }

  listReplicas(group: number): readonly CensusEntry[] {
    return this.entriesByGroup.get(group) ?? [];
  }

  findReplica(group: number, node: number): ReplicaStatus | undefined {
    return this.listReplicas(group).find((each) => each.node === node)?.status;
  }

  /**
   * Returns the replica that has committed most, among those that know any members. Its membership
   * may still be outdated.
   */
  findMostAdvanced(group: number): ReplicaStatus | undefined {
    return this.listReplicas(group)
      .map(({ status }) => status)
      .filter(({ voters }) => voters.length > 0)
      .toSorted((a, b) => a.commitIndex - b.commitIndex)
      .at(-1);
  }
}

/** A node of 0.6.0 does not report its version, and must not hold up a removal during an upgrade. */
function hasTopology({ mapVersion = 0 }: NodeAnswer, version: number): boolean {
  return mapVersion === 0 || mapVersion >= version;
}
