/**
 * Sends this node's subscriber counts to one other node: first a copy of all, and then the changes.
 *
 * A copy and its changes form a numbered stream, of which one batch is in flight at a time. A batch
 * carries the current counts, so a topic that changes a hundred times meanwhile is sent once. After a
 * failure nothing is queued, and the next stream starts with a new copy.
 */
import type { SubscriberCount } from '../../../proto/messages.js';
import { KiB, noBytes } from '../../runtime/bytes.js';
import { nextTick } from '../../runtime/waits.js';
import { rpc } from '../../wire/rpc.js';
import type { PubSubBroker } from '../pubsub/broker.js';
import { subscriptionKinds, type SubscriptionKind } from '../pubsub/subscription-kinds.js';
import { peerTimeoutMs, type PeerCalls } from './peer-calls.js';

/** A channel or pattern with a longer name is counted only by the node of its subscribers. */
export const replicatedNameBytesMax = 4 * KiB;
/** A batch ends once it has this size, so that its receiver applies it without stalling its event loop. */
const batchBytesMax = 32 * KiB;
/** The cost of a count beside its name, which limits a batch to 512 counts. */
const countOverheadBytes = 64;
/** If more topics than this have changed and are unsent, a new copy replaces them. */
const changesMax = 100_000;

type TopicName = readonly [kind: SubscriptionKind, name: Buffer];

interface Stream {
  readonly id: number;
  /** The number of the next batch. */
  sequence: number;
  /** The topics that the copy still lacks, or undefined once its last batch has been built. */
  uncopied: Iterator<TopicName> | undefined;
  /** True once the receiver has the whole copy. */
  isCopied: boolean;
  /** The topics that have changed since they were sent, oldest first. */
  readonly changes: Map<string, TopicName>;
}

/** The commands that wait until the receiver has the first `changeCount` changes. */
interface Waiter {
  readonly changeCount: number;
  readonly done: Promise<void>;
  readonly resolve: () => void;
}

export class SubscriptionSender {
  private readonly peer: number;
  private readonly calls: PeerCalls;
  private readonly broker: PubSubBroker;
  private readonly isIdle: () => boolean;
  /** Undefined before the first copy, and after a failure. */
  private stream: Stream | undefined;
  private lastStreamId = 0;
  /** The number of changes that have been queued, in all streams. */
  private changeCount = 0;
  private isSending = false;
  private readonly waiters: Waiter[] = [];

  constructor(peer: number, calls: PeerCalls, broker: PubSubBroker, isIdle: () => boolean) {
    this.isIdle = isIdle;
    this.peer = peer;
    this.calls = calls;
    this.broker = broker;
  }

  get isStopped(): boolean {
    return this.stream === undefined;
  }

  /** Returns false if a receiver that holds the stream `heldId` needs a new copy, and none is being sent. */
  serves(heldId: number): boolean {
    return this.stream !== undefined && (!this.stream.isCopied || this.stream.id === heldId);
  }

  /** Starts a new stream. The waiting commands keep waiting, because its copy includes their changes. */
  sendCopy(): void {
    const uncopied = this.broker.iterateTopics();
    const id = ++this.lastStreamId;
    this.stream = { id, sequence: 0, uncopied, isCopied: false, changes: new Map() };
    void this.sendBatches();
  }

  sendChange(kind: SubscriptionKind, name: Buffer): void {
    const changes = this.stream?.changes;
    if (changes === undefined || name.length > replicatedNameBytesMax) return;
    const key = `${kind} ${name.toString('latin1')}`;
    if (changes.has(key)) return;
    changes.set(key, [kind, name]);
    this.changeCount++;
    if (changes.size > changesMax) this.sendCopy();
    else void this.sendBatches();
  }

  /** Tells the receiver whether this node is idle. Every batch has that flag, so this queues an arbitrary count. */
  sendIdleFlag(): void {
    this.sendChange('channel', noBytes);
  }

  stop(): void {
    this.stream = undefined;
    this.releaseWaiters(Infinity);
  }

  /**
   * Resolves when the receiver has every change so far, has failed, or has taken `peerTimeoutMs`.
   * Returns undefined if nothing is being sent.
   */
  waitUntilSent(): Promise<void> | undefined {
    const { calls, peer, changeCount, waiters } = this;
    if (!this.isSending || this.isStopped) return undefined;
    const last = waiters.at(-1);
    if (last?.changeCount === changeCount) return last.done;
    let resolve = (): void => undefined;
    const done = new Promise<void>((resolveDone) => (resolve = resolveDone));
    const cancel = calls.options.clock.after(peerTimeoutMs, () => {
      calls.markUnresponsive(peer, 'it is too slow to take the subscriber counts');
      this.releaseWaiters(Infinity);
    });
    waiters.push({ changeCount, done: done.then(cancel), resolve });
    return done;
  }

  private releaseWaiters(changeCount: number): void {
    const end = this.waiters.findIndex((waiter) => waiter.changeCount > changeCount);
    for (const { resolve } of this.waiters.splice(0, end < 0 ? Infinity : end)) resolve();
  }

  /** Ends when the receiver is up to date, or at the first failure. */
  private async sendBatches(): Promise<void> {
    if (this.isSending) return;
    this.isSending = true;
    // The changes of one event-loop tick share a batch.
    await nextTick(this.calls.options.clock);
    while (this.stream !== undefined && (!this.stream.isCopied || this.stream.changes.size > 0))
      await this.sendBatch(this.stream);
    this.isSending = false;
    // A wait may have begun just after the last reply.
    this.releaseWaiters(Infinity);
  }

  private async sendBatch(stream: Stream): Promise<void> {
    const counts = this.takeCounts(stream);
    const sentCount = this.changeCount - stream.changes.size;
    const isCopied = stream.uncopied === undefined;
    const reply = await this.calls.probe(this.peer, rpc.sendSubscriberCounts, {
      nodeId: this.calls.options.node,
      stream: stream.id,
      sequence: stream.sequence++,
      counts,
      isCopied,
      isIdle: this.isIdle(),
    });
    if (stream !== this.stream) return;
    if (reply === undefined) this.stop();
    else if (reply.isAccepted) {
      stream.isCopied = isCopied;
      if (isCopied) this.releaseWaiters(sentCount);
    } else {
      // One of the two nodes has restarted, or the receiver has dropped these counts after a failed check.
      this.lastStreamId = Math.max(this.lastStreamId, reply.latestStream);
      this.sendCopy();
    }
  }

  private takeCounts(stream: Stream): SubscriberCount[] {
    const counts: SubscriberCount[] = [];
    // The batch shares one iterator, because each new one must skip the map's deleted entries again.
    const changes = stream.changes.entries();
    for (let bytes = 0; bytes < batchBytesMax; bytes += countOverheadBytes) {
      const topic = takeTopic(stream, changes);
      if (topic === undefined) break;
      const [kind, name] = topic;
      if (name.length > replicatedNameBytesMax) continue;
      const count = this.broker.countSubscribers(kind, name);
      counts.push({ kind: subscriptionKinds.indexOf(kind), name, count });
      bytes += name.length;
    }
    return counts;
  }
}

/** Removes and returns the next topic of the copy, or else the oldest change, which `changes` yields. */
function takeTopic(
  stream: Stream,
  changes: Iterator<[string, TopicName], undefined>,
): TopicName | undefined {
  const next = stream.uncopied?.next();
  if (next !== undefined && next.done !== true) return next.value;
  stream.uncopied = undefined;
  const oldest = changes.next().value;
  if (oldest !== undefined) stream.changes.delete(oldest[0]);
  return oldest?.[1];
}
