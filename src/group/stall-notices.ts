/**
 * An adaptive failure detector for leaders under heavy work. A job can yield, but the garbage
 * collection of its objects cannot, and on a shared core that pause can exceed the election timeout.
 * Shorter stalls precede it, so a node reports those to its peers, whose followers then wait twice
 * as long before they campaign.
 *
 * Invariant: a notice never delays the failover after a crash, because it is discarded when the
 * sender's connection closes.
 */
import type { NodeId } from '../../raft/index.js';
import type { Clock } from '../runtime/clock.js';

/** A tick that is this late counts as a stall. */
export const stallMsMin = 40;
export const noticeLifetimeMs = 10_000;
const noticeIntervalMs = 1000;

export class StallNotices {
  private readonly expiryTimes = new Map<NodeId, number>();
  private nextTickAtMs = Infinity;
  private nextNoticeAtMs = 0;
  private readonly clock: Pick<Clock, 'monotonicMs'>;
  private readonly tickMs: number;

  constructor(clock: StallNotices['clock'], tickMs: number) {
    this.clock = clock;
    this.tickMs = tickMs;
  }

  /** Records a tick of this node, and returns whether to send a notice. */
  recordTick(): boolean {
    const nowMs = this.clock.monotonicMs();
    const isDue = nowMs - this.nextTickAtMs >= stallMsMin && nowMs >= this.nextNoticeAtMs;
    this.nextTickAtMs = nowMs + this.tickMs;
    if (isDue) this.nextNoticeAtMs = nowMs + noticeIntervalMs;
    for (const [node, expiryMs] of this.expiryTimes) if (nowMs >= expiryMs) this.forget(node);
    return isDue;
  }

  /** Called when all groups are idle, so that the gap until the next tick does not count as a stall. */
  onTicksStopped(): void {
    this.nextTickAtMs = Infinity;
  }

  receive(node: NodeId): void {
    this.expiryTimes.set(node, this.clock.monotonicMs() + noticeLifetimeMs);
  }

  forget(node: NodeId): void {
    this.expiryTimes.delete(node);
  }

  has(node: NodeId | undefined): boolean {
    return node !== undefined && this.expiryTimes.has(node);
  }
}
