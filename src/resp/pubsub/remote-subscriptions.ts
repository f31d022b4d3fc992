/**
 * This node's replica of the subscriber counts of the other nodes, which
 * peers/subscription-replicator.ts keeps up to date.
 *
 * A node's counts arrive as a numbered stream of batches: a copy of all, and then the changes. A new
 * copy replaces the old counts only once it is complete. A batch of an older stream, or one out of
 * order, is rejected, so a request that was delayed never brings back old counts.
 */
import type {
  SendSubscriberCountsReply,
  SendSubscriberCountsRequest,
  SubscriberCount,
} from '../../../proto/messages.js';
import { copyBytes, KiB, toMapKey } from '../../runtime/bytes.js';
import { Glob } from '../protocol/glob.js';
import { isSentinelTopic } from './sentinel-topics.js';
import { subscriptionKinds, type SubscriptionKind } from './subscription-kinds.js';

interface RemoteTopic {
  count: number;
  /** The compiled pattern, or undefined if the topic is a channel. */
  readonly glob: Glob | undefined;
  /** True if the topic receives no published messages. */
  readonly isSentinel: boolean;
}

/** The counts of one stream. */
class CountTable {
  readonly stream: number;
  readonly topics: Readonly<Record<SubscriptionKind, Map<string, RemoteTopic>>> = {
    channel: new Map(),
    pattern: new Map(),
    shard: new Map(),
  };
  nextSequence = 0;
  bytes = 0;
  /** True if a topic was left out for lack of memory. */
  isTruncated = false;
  /** See `SendSubscriberCountsRequest.is_idle`. */
  isIdle = false;

  constructor(stream: number) {
    this.stream = stream;
  }
}

interface RemoteNode {
  latestStream: number;
  /** The counts that commands read. */
  current: CountTable | undefined;
  /** The table of the latest stream, which differs from `current` until its copy is complete. */
  receiving: CountTable | undefined;
}

/** The memory of a topic beside its name. */
const topicOverheadBytes = 128;

/** A compiled pattern takes about 1 KiB for every 32 bytes. */
const estimateTopicBytes = (kind: SubscriptionKind, { length }: Uint8Array): number =>
  topicOverheadBytes + length + (kind === 'pattern' ? ((length >> 5) + 2) * KiB : 0);

export interface RemoteSubscriptionsOptions {
  /** Topics beyond this much memory, for all nodes together, are not counted. */
  readonly bytesMax: number;
  /** Called when a stream first has such a topic. */
  readonly onFull: (node: number) => void;
}

export class RemoteSubscriptions {
  private readonly options: RemoteSubscriptionsOptions;
  private readonly nodes = new Map<number, RemoteNode>();
  /** The current tables that have topics, so that PUBLISH costs nothing for the other nodes. */
  private tables: readonly CountTable[] = [];

  constructor(options: RemoteSubscriptionsOptions) {
    this.options = options;
  }

  receive(batch: SendSubscriberCountsRequest): SendSubscriberCountsReply {
    const { nodeId, stream, sequence, counts, isCopied } = batch;
    const node = this.nodes.get(nodeId) ?? {
      latestStream: 0,
      current: undefined,
      receiving: undefined,
    };
    this.nodes.set(nodeId, node);
    if (sequence === 0 && stream > node.latestStream) {
      node.latestStream = stream;
      node.receiving = new CountTable(stream);
    }
    const { receiving: table, latestStream } = node;
    if (table?.stream !== stream || table.nextSequence !== sequence)
      return { isAccepted: false, latestStream };
    table.nextSequence++;
    table.isIdle = batch.isIdle === true;
    const wasTruncated = table.isTruncated;
    const tableBytesMax = this.options.bytesMax - this.sumBytesOfOthers(node);
    for (const count of counts) setCount(table, count, tableBytesMax);
    if (table.isTruncated && !wasTruncated) this.options.onFull(nodeId);
    if (isCopied) node.current = table;
    this.updateTables();
    return { isAccepted: true, latestStream };
  }

  /**
   * Returns the stream whose counts this node holds, or 0 if it needs a copy. That includes a table
   * that was truncated, once half of the memory is free again.
   */
  findHeldStream(nodeId: number): number {
    const table = this.nodes.get(nodeId)?.current;
    if (table === undefined) return 0;
    const canGrow = table.isTruncated && this.sumBytesOfOthers() <= this.options.bytesMax / 2;
    return canGrow ? 0 : table.stream;
  }

  /** Returns whether the node is known to have no subscribers. */
  isKnownEmpty(nodeId: number): boolean {
    const table = this.nodes.get(nodeId)?.current;
    return table?.bytes === 0 && !table.isTruncated;
  }

  /** Returns whether the node has promised to tell this one before it takes a subscriber. */
  isIdle(nodeId: number): boolean {
    return this.nodes.get(nodeId)?.current?.isIdle === true;
  }

  /** Stops counting the subscribers of a node, until it sends a new copy. */
  dropCounts(nodeId: number): void {
    const node = this.nodes.get(nodeId);
    if (node !== undefined) node.current = node.receiving = undefined;
    this.updateTables();
  }

  /** Drops the subscriber counts of every node that is not in `nodeIds`. */
  retainNodes(nodeIds: ReadonlySet<number>): void {
    for (const nodeId of this.nodes.keys()) if (!nodeIds.has(nodeId)) this.nodes.delete(nodeId);
    this.updateTables();
  }

  countSubscribers(kind: SubscriptionKind, name: Buffer): number {
    const key = toMapKey(name);
    return this.tables.reduce((sum, { topics }) => sum + (topics[kind].get(key)?.count ?? 0), 0);
  }

  /** Counts the deliveries of a message on the other nodes. Matching patterns is charged to `budget`. */
  countReceivers(channel: Buffer, isSharded: boolean, budget: { steps: number }): number {
    if (this.tables.length === 0) return 0;
    const key = toMapKey(channel);
    let receivers = 0;
    for (const { topics } of this.tables) {
      const topic = topics[isSharded ? 'shard' : 'channel'].get(key);
      if (topic?.isSentinel === false) receivers += topic.count;
      if (isSharded) continue;
      for (const { glob, isSentinel, count } of topics.pattern.values()) {
        if (!isSentinel && glob?.matchesWithin(channel, budget) === true) receivers += count;
        budget.steps -= Math.min(channel.length, topicOverheadBytes);
      }
    }
    return receivers;
  }

  /** Yields the name of each topic as a map key, once for every node on which it has subscribers. */
  *iterateNames(kind: SubscriptionKind): Generator<string, void> {
    for (const { topics } of this.tables) yield* topics[kind].keys();
  }

  /** A node's old table is not charged to its new copy, which must be able to replace it. */
  private sumBytesOfOthers(except?: RemoteNode): number {
    let bytes = 0;
    for (const node of this.nodes.values())
      if (node !== except) bytes += Math.max(node.current?.bytes ?? 0, node.receiving?.bytes ?? 0);
    return bytes;
  }

  private updateTables(): void {
    this.tables = [...this.nodes.values()].flatMap(({ current }) =>
      current !== undefined && current.bytes > 0 ? [current] : [],
    );
  }
}

function setCount(table: CountTable, entry: SubscriberCount, tableBytesMax: number): void {
  const { name, count } = entry;
  const kind = subscriptionKinds[entry.kind];
  // A later release may have further kinds, which no command of this one counts.
  if (kind === undefined) return;
  const [topics, key] = [table.topics[kind], toMapKey(name)];
  const topic = topics.get(key);
  const bytes = estimateTopicBytes(kind, name);
  if (count === 0) table.bytes -= topics.delete(key) ? bytes : 0;
  else if (topic !== undefined) topic.count = count;
  else if (table.bytes + bytes > tableBytesMax) table.isTruncated = true;
  else {
    const owned = copyBytes(name);
    const glob = kind === 'pattern' ? new Glob(owned) : undefined;
    topics.set(key, { count, glob, isSentinel: isSentinelTopic(kind, owned) });
    table.bytes += bytes;
  }
}
