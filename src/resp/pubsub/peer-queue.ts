/** The numbered messages that one node has not acknowledged, and what else the relay must tell that node. */
import { randomUUID } from 'node:crypto';
import type { RelayPosition } from '../../../proto/messages.js';
import { redisFlowCounts } from '../../observe/keyspace-counts.js';
import { MiB } from '../../runtime/bytes.js';
import type { LossScope, Message } from './broker.js';
import type { OpenStream } from './open-streams.js';

/**
 * The estimated memory overhead of one message, which ensures that empty messages also count
 * towards the limits.
 */
const messageOverheadBytes = 200;
/** The approximate size limit of the messages in one RPC. */
const rpcBytesMax = MiB;

const estimateMessageBytes = ({ channel, payload }: Message): number =>
  messageOverheadBytes + channel.length + payload.length;

export class PeerQueue {
  readonly stream = randomUUID();
  readonly messages: Message[] = [];
  /** The number of the first queued message. */
  sequence = 0;
  /** The node has acknowledged the messages below this number, or their loss. */
  acknowledged = 0;
  bytes = 0;
  isReachable = true;
  isLate = false;
  /** Defined while the queue is being sent. */
  sending: Promise<void> | undefined;
  /** What a crash could lose according to the latest batch. It is undefined if that batch has ended the stream. */
  scope: LossScope | undefined;
  cancelHeartbeat: (() => void) | undefined;
  /** Each of these is called when the next batch has been acknowledged, or has failed. */
  readonly batchWaiters: (() => void)[] = [];
  private queuedAtMs = 0;
  /** No dropped or skipped message was published after this time. */
  private lostAtMs: number | undefined;
  private readonly previous: OpenStream | undefined;

  /** If an earlier process has left its stream open, this one begins with a gap. */
  constructor(previous: OpenStream | undefined, nowMs: number) {
    this.previous = previous;
    if (previous !== undefined) this.skip(nowMs);
  }

  get hasUnreportedGap(): boolean {
    return this.acknowledged < this.sequence;
  }

  push(message: Message, nowMs: number): void {
    this.messages.push(message);
    this.bytes += estimateMessageBytes(message);
    this.queuedAtMs = nowMs;
  }

  /** Uses up the number of a message that is not sent, which leaves a gap. */
  skip(nowMs: number): void {
    if (this.messages.length > 0) this.removeBefore(Infinity);
    this.sequence++;
    this.lostAtMs = nowMs;
  }

  peekBatch(): readonly Message[] {
    let bytes = 0;
    const end = this.messages.findIndex(
      (each) => (bytes += estimateMessageBytes(each)) > rpcBytesMax,
    );
    return this.messages.slice(0, end < 0 ? undefined : Math.max(1, end));
  }

  describeBatch(batch: readonly Message[], nowMs: number): RelayPosition {
    const { stream, sequence, lostAtMs, scope } = this;
    const previous = this.acknowledged === 0 ? this.previous : undefined;
    return {
      stream,
      sequence,
      lostAgoMs: lostAtMs === undefined ? 0 : Math.max(1, Math.floor(nowMs - lostAtMs)),
      lostIndexes: batch.flatMap(({ isLost }, index) => (isLost === true ? [index] : [])),
      isOpen: scope === 'messages',
      isOpenForNotifications: scope === 'notifications',
      previousStream: previous?.stream ?? '',
      hasLostOnlyNotifications: previous?.scope === 'notifications' && sequence === 1,
    };
  }

  /** Removes the messages whose numbers are below `end`, and returns their count. */
  removeBefore(end: number): number {
    const removed = this.messages.splice(0, end - this.sequence);
    for (const message of removed) this.bytes -= estimateMessageBytes(message);
    this.sequence += removed.length;
    return removed.length;
  }

  dropBefore(end: number): void {
    const count = this.removeBefore(end);
    redisFlowCounts.dropped_messages += count;
    if (count > 0) this.lostAtMs = this.queuedAtMs;
  }
}
