/**
 * Compares the replicas of all groups for `quorate cluster check`. Shards use the hash tree of the scheduled
 * check, which also tests each replica against its own checksums. The metadata group, and clusters
 * below level 7, have only a flat hash.
 */
import type { CheckReplicaReply, CheckReplicaRequest } from '../../../proto/messages.js';
import type { QuorateClient } from '../../client/index.js';
import {
  metadataGroupId,
  type ClusterOverview,
  type GroupOverview,
  type NodeStatus,
} from '../../overview/overview.js';
import {
  compareHashTrees,
  describeStall,
  waitForStateHash,
} from '../../overview/replica-comparison.js';
import { describeLocation } from '../../overview/verification.js';
import { processClock } from '../../runtime/clock.js';
import { KvError } from '../../runtime/errors.js';
import { runWorkers } from '../../runtime/parallel.js';
import { countNoun, formatBytes } from '../output.js';

/**
 * The number of groups that are hashed concurrently. Hashing makes every replica of a group read
 * all its data.
 */
const concurrentGroupsMax = 4;
const removedMessage = 'was removed from the cluster';
const noProgressMessage =
  'did not reach the index in time, or stopped hashing: raise --within, or check its lag';
/**
 * The maximum attempts per group. A replica that skips the log index by installing a snapshot has
 * no hash for it, so the check is retried.
 */
const attemptsPerGroupMax = 3;

interface ReplicaResult {
  readonly node: number;
  /** The replica's state hash. It is empty if `error` is set. */
  readonly hash: string;
  readonly keys: number;
  readonly error: string;
  /** How the records contradict their checksums or indexes, if they do. */
  readonly damage?: string;
}

export interface GroupResult {
  readonly id: number;
  readonly name: string;
  /** The log index of the hashes, or 0 if no leader accepted the command. */
  readonly index: number;
  readonly error: string;
  readonly replicas: readonly ReplicaResult[];
  /** The slots and keys that differ or are damaged, in words, if any are known. */
  readonly location?: readonly string[];
}

type CheckReplica = (address: string, request: CheckReplicaRequest) => Promise<CheckReplicaReply>;

export class ReplicaCheck {
  private readonly client: Pick<QuorateClient, 'takeHash' | 'replicaHash'>;
  private readonly overview: Pick<ClusterOverview, 'groups' | 'nodes'>;
  private readonly stallTimeoutMs: number;
  private readonly checkReplica: CheckReplica | undefined;
  private readonly results: GroupResult[] = [];
  private hashedBytes = 0;

  /**
   * `withinMs` limits only the time during which a replica neither applies entries nor hashes
   * data. Without `checkReplica`, all groups use the flat hash.
   */
  constructor(
    client: ReplicaCheck['client'],
    overview: ReplicaCheck['overview'],
    withinMs: number,
    checkReplica?: CheckReplica,
  ) {
    this.checkReplica = checkReplica;
    this.client = client;
    this.overview = overview;
    this.stallTimeoutMs = withinMs;
  }

  get progressText(): string {
    const groups = `${this.results.length} of ${countNoun(this.overview.groups.length, 'group')}`;
    return `${groups} checked, ${formatBytes(this.hashedBytes)} hashed`;
  }

  async checkAllGroups(): Promise<readonly GroupResult[]> {
    const { results } = this;
    await runWorkers(concurrentGroupsMax, this.overview.groups, async (ownGroups) => {
      for (const group of ownGroups) results.push(await this.checkGroup(group));
    });
    return results.sort((a, b) => a.id - b.id);
  }

  private async checkGroup(group: GroupOverview): Promise<GroupResult> {
    const { id, name } = group;
    let result: GroupResult = { id, name, index: 0, error: '', replicas: [] };
    for (let round = 0; round < attemptsPerGroupMax; round++) {
      try {
        const checkReplica = id === metadataGroupId ? undefined : this.checkReplica;
        const { index } = await this.client.takeHash({
          groupId: id,
          ...(checkReplica && { asTree: true }),
        });
        const { voters = group.nodes, readers = [] } = group.leader?.status ?? {};
        // A read replica that is absent or being rebuilt does not make the check incomplete.
        const members = [
          ...voters,
          ...readers.filter((node) => group.replicas.get(node)?.restoring === false),
        ];
        const compared = checkReplica
          ? await this.compareTrees(group, index, members, checkReplica)
          : {
              replicas: await Promise.all(
                members.map((node) => this.waitForReplicaHash(id, index, node)),
              ),
            };
        result = { id, name, index, error: '', ...compared };
      } catch (error) {
        const why = group.leader === undefined ? 'no leader: ' : '';
        return { ...result, error: `${why}${describeError(error)}` };
      }
      const shouldRetry = result.replicas.some(
        ({ node, error }) => error !== '' && this.findNode(node)?.reply !== undefined,
      );
      if (!shouldRetry || result.replicas.some(({ error }) => error === noProgressMessage)) break;
    }
    return result;
  }

  private async compareTrees(
    { id, replicas }: GroupOverview,
    atIndex: number,
    members: readonly number[],
    checkReplica: CheckReplica,
  ): Promise<Pick<GroupResult, 'replicas' | 'location'>> {
    const comparison = await compareHashTrees({
      clock: processClock,
      stallMsMax: this.stallTimeoutMs,
      shardId: id,
      atIndex,
      nodes: members.filter((node) => this.findNode(node)?.reply !== undefined),
      checkReplica: (node, request) =>
        checkReplica(this.findNode(node)?.node.clientAddress ?? '', request),
      pace: (bytes) => Promise.resolve(void (this.hashedBytes += bytes)),
    });
    const describe = (node: number): ReplicaResult => {
      const root = comparison.roots.get(node);
      if (root === undefined) {
        const error = comparison.errors.get(node) ?? this.findNode(node)?.error ?? removedMessage;
        return {
          node,
          hash: '',
          keys: 0,
          error: error === describeStall(atIndex) ? noProgressMessage : error,
        };
      }
      // The scan of release 0.5.0 counts no keys.
      const hasCount = (this.findNode(node)?.reply?.level ?? 0) >= 8;
      const keys = (hasCount ? root.keys : replicas.get(node)?.keys) ?? 0;
      return {
        node,
        hash: root.hash,
        keys,
        error: '',
        ...(root.damage !== '' && { damage: root.damage }),
      };
    };
    const location = describeLocation(comparison);
    return { replicas: members.map(describe), ...(location.length > 0 && { location }) };
  }

  private findNode(id: number): NodeStatus | undefined {
    return this.overview.nodes.find(({ node }) => node.nodeId === id);
  }

  private async waitForReplicaHash(
    groupId: number,
    atIndex: number,
    node: number,
  ): Promise<ReplicaResult> {
    const none = { node, hash: '', keys: 0 };
    const found = this.findNode(node);
    if (found?.reply === undefined) return { ...none, error: found?.error ?? removedMessage };
    try {
      const reply = await waitForStateHash(
        { clock: processClock, stallMsMax: this.stallTimeoutMs },
        () => this.client.replicaHash(found.node.clientAddress, { groupId, atIndex }),
        (bytes) => (this.hashedBytes += bytes),
      );
      if (reply === undefined) return { ...none, error: noProgressMessage };
      return { node, hash: reply.hash, keys: reply.keys, error: '' };
    } catch (error) {
      return { ...none, error: describeError(error) };
    }
  }
}

function describeError(error: unknown): string {
  return error instanceof KvError ? `${error.message} [${error.code}]` : String(error);
}
