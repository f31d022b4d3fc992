/**
 * Compares the replicas of a group at one log index, for `quorate cluster check` and for the controller.
 * It descends their hash trees (see shard/checking/hash-tree.ts) only where they differ. For example,
 * equal replicas exchange just their roots, and one changed record leads to one slot and then to its key.
 */
import type {
  CheckReplicaReply,
  CheckReplicaRequest,
  HashTreeNode,
  HashTreeRoot,
  ReplicaHashReply,
} from '../../proto/messages.js';
import { copyBytes, toMapKey } from '../runtime/bytes.js';
import type { Clock } from '../runtime/clock.js';
import { groupBy } from '../runtime/collections.js';
import { KvError, messageOf } from '../runtime/errors.js';
import { sleep } from '../runtime/waits.js';
import { pinSlotMax } from '../slots/slot.js';

/** Names the levels of a hash tree. The levels between `slots` and `records` hold buckets of records. */
export const TreeDepth = { root: 0, slots: 1, records: 4 } as const;
/** A comparison of replicas reports at most this many differing slots. */
export const reportedSlotsMax = 32;
/** The search for differing keys reads at most this many slots. */
export const narrowedSlotsMax = 4;
/** The search follows at most this many buckets on each level, and so finds at most as many keys. */
export const parentsMax = 16;

/** The reason that a check gives for an unreadable replica. Stored findings have this text too. */
export const badBlockReason = 'a file has a bad block';
/** Describes a checksum mismatch, which snapshots and backups also detect while they read. */
export const checksumReason = 'the records do not match their checksum';

/** The first polls are frequent, because the hash of a small group is ready soon. */
const pollIntervalMsMin = 50;
/** Each poll costs the node a millisecond, so the interval grows with the time that a hash has taken. */
const pollIntervalMsMax = 500;
/** A replica is left out of a comparison once this many calls in a row have failed. */
const failuresMax = 3;

export const describeStall = (atIndex: number): string => `it has not reached index ${atIndex}`;

export interface Patience {
  readonly clock: Pick<Clock, 'after' | 'monotonicMs'>;
  /** A replica is given up once it has neither applied entries nor read data for this long. */
  readonly stallMsMax: number;
}

/** Polls a replica for its flat state hash. Returns undefined if the replica stalls. */
export async function waitForStateHash(
  { clock, stallMsMax }: Patience,
  poll: () => Promise<ReplicaHashReply>,
  onHashed?: (bytes: number) => void,
): Promise<ReplicaHashReply | undefined> {
  let seen = { appliedIndex: 0, hashedBytes: 0, atMs: clock.monotonicMs() };
  for (let pollMs = pollIntervalMsMin; ; pollMs = Math.min(1.2 * pollMs, pollIntervalMsMax)) {
    const reply = await poll();
    if (!reply.pending) return reply;
    const { appliedIndex, hashedBytes = 0 } = reply;
    if (appliedIndex > seen.appliedIndex || hashedBytes > seen.hashedBytes) {
      onHashed?.(hashedBytes - seen.hashedBytes);
      seen = { appliedIndex, hashedBytes, atMs: clock.monotonicMs() };
    } else if (clock.monotonicMs() - seen.atMs > stallMsMax) return undefined;
    await sleep(clock, pollMs);
  }
}

export interface ComparisonOptions extends Patience {
  readonly shardId: number;
  /** The replicas have opened their scans at this log index. */
  readonly atIndex: number;
  readonly nodes: readonly number[];
  readonly checkReplica: (node: number, request: CheckReplicaRequest) => Promise<CheckReplicaReply>;
  /** The rate limiter, awaited after each step with the bytes to charge. A rejection ends the comparison. */
  readonly pace: (bytes: number) => Promise<void>;
}

export interface Comparison {
  /** Maps each node that has finished its scan to the root of its hash tree. */
  readonly roots: ReadonlyMap<number, HashTreeRoot>;
  /** Says why each node was left out, from the start or during the descent. */
  readonly errors: ReadonlyMap<number, string>;
  /** The slots that differ between replicas, or that do not match their checksum or indexes on a replica. */
  readonly slots: readonly number[];
  /** The user keys whose records differ between replicas. */
  readonly keys: readonly Uint8Array[];
  /** The engine keys of the differing records, without the replica's prefix. */
  readonly recordKeys: readonly Uint8Array[];
}

/** Compares the hash trees of a shard's replicas, and then closes their scans. */
export async function compareHashTrees(options: ComparisonOptions): Promise<Comparison> {
  const { shardId, atIndex, nodes, checkReplica } = options;
  try {
    return await new TreeDescent(options).run();
  } finally {
    // A replica that misses this call closes its scan by itself, so nothing waits for the replies.
    const request = { shardId, atIndex, depth: 0, slots: [], parents: [], close: true };
    void Promise.allSettled(nodes.map((node) => checkReplica(node, request)));
  }
}

interface ReplicaProgress {
  readonly node: number;
  reply: CheckReplicaReply | undefined;
  failures: number;
  progressAtMs: number;
}

class TreeDescent {
  private readonly options: ComparisonOptions;
  private readonly errors = new Map<number, string>();

  constructor(options: ComparisonOptions) {
    this.options = options;
  }

  async run(): Promise<Comparison> {
    const roots = new Map<number, HashTreeRoot>();
    for (const { node, reply } of await this.readLevel(TreeDepth.root, [], []))
      if (reply?.root) roots.set(node, reply.root);
    const hashes = new Set([...roots.values()].map(({ hash }) => hash).filter(Boolean));
    const differing = hashes.size > 1 ? await this.listDifferences(TreeDepth.slots, [], []) : [];
    const slots = differing.map(({ id }) => id).filter((slot) => slot <= pinSlotMax);
    const leaves = await this.findDifferingRecords(slots.slice(0, narrowedSlotsMax));
    const damaged = [...roots.values()].flatMap(({ damagedSlots }) => damagedSlots);
    return {
      roots,
      errors: this.errors,
      slots: [...new Set([...slots, ...damaged])].slice(0, reportedSlotsMax).sort((a, b) => a - b),
      keys: listDistinctKeys(leaves.map(({ key }) => key)),
      recordKeys: listDistinctKeys(leaves.map(({ recordKey }) => recordKey)),
    };
  }

  private async findDifferingRecords(slots: number[]): Promise<readonly HashTreeNode[]> {
    let buckets: readonly HashTreeNode[] = [];
    if (slots.length === 0) return buckets;
    for (let depth = TreeDepth.slots + 1; depth <= TreeDepth.records; depth++) {
      const parents = buckets.map(({ id }) => id);
      buckets = (await this.listDifferences(depth, slots, parents)).slice(0, parentsMax);
    }
    return buckets;
  }

  /** Lists the tree nodes of one level that some replica lacks, or has with another hash. */
  private async listDifferences(
    depth: number,
    slots: number[],
    parents: number[],
  ): Promise<readonly HashTreeNode[]> {
    const replicas = await this.readLevel(depth, slots, parents);
    const levels = replicas.flatMap(({ reply }) => (reply?.root?.hash ? [reply.nodes] : []));
    return [...groupBy(levels.flat(), ({ id }) => id).values()]
      .filter((all) => all.length < levels.length || all.some(({ hash }) => hash !== all[0]?.hash))
      .flatMap((all) => all.find(({ key }) => key?.length) ?? all.slice(0, 1));
  }

  /**
   * Asks all replicas in lockstep until each has the level, or is given up. A replica that is done is
   * still asked, because it would otherwise close its scan while a slower one reads.
   */
  private async readLevel(
    depth: number,
    slots: number[],
    parents: number[],
  ): Promise<readonly ReplicaProgress[]> {
    const { shardId, atIndex, nodes, clock, pace } = this.options;
    const request = { shardId, atIndex, depth, slots, parents };
    const progressAtMs = clock.monotonicMs();
    let replicas = nodes.map((node): ReplicaProgress => ({
      node,
      reply: undefined,
      failures: 0,
      progressAtMs,
    }));
    for (let bytes: number | undefined; ;) {
      replicas = replicas.filter(({ node }) => !this.errors.has(node));
      if (replicas.every(({ reply }) => reply?.root)) return replicas;
      if (bytes === 0) await sleep(clock, pollIntervalMsMin);
      bytes = Math.max(...(await Promise.all(replicas.map((each) => this.step(each, request)))));
      // Only the root level is throttled, because a damaged replica serves until the comparison ends.
      await pace(depth === TreeDepth.root ? bytes : 0);
    }
  }

  /** Makes one call, and returns the bytes that the replica has read for it. */
  private async step(replica: ReplicaProgress, request: CheckReplicaRequest): Promise<number> {
    const { clock, stallMsMax, checkReplica } = this.options;
    try {
      const reply = await checkReplica(replica.node, request);
      const hasApplied = reply.appliedIndex > (replica.reply?.appliedIndex ?? 0);
      replica.reply = reply;
      replica.failures = 0;
      if (reply.root || reply.readBytes > 0 || hasApplied)
        replica.progressAtMs = clock.monotonicMs();
      else if (clock.monotonicMs() - replica.progressAtMs > stallMsMax)
        this.errors.set(replica.node, describeStall(request.atIndex));
      return reply.readBytes;
    } catch (error) {
      const hasNoScan = error instanceof KvError && error.code === 'KV_INVALID';
      if (hasNoScan || ++replica.failures === failuresMax)
        this.errors.set(replica.node, messageOf(error));
      return 0;
    }
  }
}

function listDistinctKeys(keys: readonly (Uint8Array | undefined)[]): readonly Uint8Array[] {
  const distinct = new Map<string, Uint8Array>();
  for (const key of keys) if (key?.length) distinct.set(toMapKey(key), copyBytes(key));
  return [...distinct.values()].sort((a, b) => Buffer.compare(a, b));
}
