/**
 * Bounds the memory of log entries for all Raft groups of a node together.
 *
 * A group may use whatever the others leave of a pool, and always its equal share. One busy group
 * among 256 can therefore use the whole pool, and a group without a quorum cannot starve the others.
 * At worst a pool holds twice its size, plus one entry per group.
 */
import type { Message, RawNode } from '../../raft/index.js';
import { KiB } from '../runtime/bytes.js';
import type { MemoryBudget } from '../config/memory-budget.js';
import type { QueueSample } from '../observe/metrics.js';
import { Semaphore } from '../runtime/semaphore.js';

/** A group drops the entries that nobody needs once it caches this much, because bulk is cheaper. */
const unneededBytesMax = 64 * KiB;
/** After a restart, every group may have to read its log, on this node and on the leaders. */
const concurrentReadsMax = 16;
/** Client writes may fill this fraction of a group's limits on pending proposals. */
export const backloggedShare = 7 / 8;

export type LogMemoryLimits = Pick<
  MemoryBudget,
  'entryCacheBytes' | 'proposalBytes' | 'peerOutputBytes'
>;

interface Pool {
  readonly bytesMax: number;
  bytes: number;
  groupCount: number;
}

/** The part of a pool that one group uses. */
class PoolShare {
  private bytes = 0;
  private readonly pool: Pool;

  constructor(pool: Pool) {
    this.pool = pool;
    pool.groupCount++;
  }

  get bytesMax(): number {
    const { bytes, bytesMax, groupCount } = this.pool;
    return Math.max(bytesMax - (bytes - this.bytes), Math.ceil(bytesMax / groupCount));
  }

  set(bytes: number): void {
    this.pool.bytes += bytes - this.bytes;
    this.bytes = bytes;
  }

  close(): void {
    this.set(0);
    this.pool.groupCount--;
  }
}

export class LogMemory {
  /** Entries that are committed and durable, and so can be read from disk again. */
  readonly cached: Pool;
  /** Entries that are not yet committed or durable, and proposals behind a write barrier. */
  readonly pending: Pool;
  /** Entries that were sent to followers and are not yet acknowledged. */
  readonly inflight: Pool;
  /** Unacknowledged entries for read replicas have their own pool, so that they never hold back a voter. */
  readonly readerInflight: Pool;
  private readonly reads = new Semaphore(concurrentReadsMax);

  /** Without `limits`, only the limits of each single group apply. */
  constructor(limits: LogMemoryLimits | undefined) {
    const createPool = (bytesMax = Infinity): Pool => ({ bytesMax, bytes: 0, groupCount: 0 });
    // An entry's buffer can be twice as large as the entry (`copyIfShared`).
    this.cached = createPool(limits && limits.entryCacheBytes / 2);
    this.pending = createPool(limits?.proposalBytes);
    this.inflight = createPool(limits?.peerOutputBytes);
    this.readerInflight = createPool(limits && limits.peerOutputBytes / 2);
  }

  /** Runs a read of the log files as soon as few enough others are running. */
  runRead(read: () => Promise<void>): Promise<void> {
    return this.reads.run(read);
  }

  /** The cache is left out, because a full cache is normal and must not raise an alert. */
  listQueues(): readonly QueueSample[] {
    return (['pending', 'inflight'] as const).map((name) => ({
      queue: `log_${name}_bytes`,
      length: this[name].bytes,
      limit: this[name].bytesMax,
    }));
  }
}

/** Keeps one replica within its shares of the node's `LogMemory`. */
export class ReplicaMemory {
  private readonly node: RawNode;
  private readonly cached: PoolShare;
  private readonly pending: PoolShare;
  private readonly inflight: PoolShare;
  private readonly readerInflight: PoolShare;
  private readonly countDeferredBytes: () => number;

  /** `countDeferredBytes` returns the size of the proposals that wait behind write barriers. */
  constructor(memory: LogMemory, node: RawNode, countDeferredBytes: () => number) {
    this.node = node;
    this.cached = new PoolShare(memory.cached);
    this.pending = new PoolShare(memory.pending);
    this.inflight = new PoolShare(memory.inflight);
    this.readerInflight = new PoolShare(memory.readerInflight);
    this.countDeferredBytes = countDeferredBytes;
  }

  private get pendingBytes(): number {
    return this.node.entryCache.pinnedBytes + this.countDeferredBytes();
  }

  /**
   * Returns the size of the pending proposals as a fraction of their limit, which is at most
   * `groupBytesMax`.
   */
  measurePendingShare(groupBytesMax: number): number {
    return this.pendingBytes / Math.min(this.pending.bytesMax, groupBytesMax);
  }

  /** Reserves room for a proposal, or returns false. A group may always have one proposal pending. */
  admitProposal(bytes: number): boolean {
    const { pendingBytes, pending } = this;
    if (pendingBytes > 0 && pendingBytes + bytes > pending.bytesMax) return false;
    pending.set(pendingBytes + bytes);
    return true;
  }

  /**
   * Returns the message without its entries if too many already wait for this replica's disk. The
   * leader sends them again, as it does after a lost message.
   */
  admitMessage(message: Message): Message {
    if (message.type !== 'append' || this.node.entryCache.isDurable) return message;
    return this.pendingBytes > this.pending.bytesMax ? { ...message, entries: [] } : message;
  }

  /** Called before the driver asks the Raft core for the messages to send. */
  limitInflight(): void {
    this.node.limitInflightBytes(this.inflight.bytesMax, this.readerInflight.bytesMax);
  }

  /** Called after the driver has handled the core's work. Evicts entries, and updates the shares. */
  update(): void {
    const { node, cached } = this;
    const { entryCache } = node;
    if (entryCache.evictableBytes > unneededBytesMax) node.evictUnneededEntries();
    entryCache.evictDownTo(cached.bytesMax);
    cached.set(entryCache.evictableBytes);
    this.pending.set(this.pendingBytes);
    this.inflight.set(node.inflightBytes);
    this.readerInflight.set(node.readerInflightBytes);
  }

  close(): void {
    for (const share of [this.cached, this.pending, this.inflight, this.readerInflight])
      share.close();
  }
}
