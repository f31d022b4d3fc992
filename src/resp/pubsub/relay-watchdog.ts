/**
 * Notices that a node has crashed while it was relaying messages, because no later batch will reveal
 * the gap.
 *
 * A sender marks its stream as open while it has recent messages, and sends a batch every second until
 * it has ended the stream. It does that after a few quiet seconds, and at an orderly shutdown. So an
 * open stream that falls silent may have lost messages.
 */
import type { Clock } from '../../runtime/clock.js';
import { PeriodicTask } from '../../runtime/tasks.js';

export const silenceCheckIntervalMs = 1000;
/** The silence is counted in checks, so that a pause of this node does not count as another's crash. */
export const silentChecksMax = 10;

export class RelayWatchdog {
  private readonly silentChecksByStream = new Map<string, number>();
  private readonly checks: PeriodicTask;
  private readonly onLoss: () => void;
  private isClosed = false;

  constructor(clock: Clock, onLoss: () => void) {
    this.onLoss = onLoss;
    this.checks = new PeriodicTask(clock, silenceCheckIntervalMs, () => this.check());
  }

  onBatch(stream: string, isOpen: boolean): void {
    if (!isOpen || this.isClosed) this.silentChecksByStream.delete(stream);
    else {
      this.silentChecksByStream.set(stream, 0);
      if (!this.checks.isStarted) this.checks.start();
    }
  }

  close(): void {
    this.isClosed = true;
    this.checks.stop();
  }

  private check(): void {
    const streams = this.silentChecksByStream;
    for (const [stream, count] of streams) {
      streams.set(stream, count + 1);
      if (count + 1 < silentChecksMax) continue;
      streams.delete(stream);
      this.onLoss();
    }
    if (streams.size === 0) this.checks.stop();
  }
}
