/**
 * Limits the large replies to reads that are queued on one peer connection.
 *
 * Flow control delays a call only before it starts, when the size of its reply is unknown, so a burst
 * of reads could still queue gigabytes. While the connection is congested, the large reply to a read
 * is therefore discarded, and the read runs again when there is room. The caller sees only a delay.
 *
 * A deferred read holds no lock or snapshot. It waits only for the socket and for restarted reads,
 * each of which ends by its deadline, so it cannot deadlock.
 */
import { MiB } from '../runtime/bytes.js';
import type { CallChannel } from './call-channel.js';

/** A connection with this many unsent bytes is congested. */
const unsentBytesMax = 32 * MiB;
/** A reply of up to this size is never discarded. */
const smallReplyBytesMax = MiB;

interface RestartableRead {
  run(): void;
}

export class DeferredReads {
  /** The deferred reads, oldest first, with the sizes of their discarded replies. */
  private readonly waiting = new Map<RestartableRead, number>();
  /** The reads that are running again, with the bytes that are reserved for their replies. */
  private readonly restarted = new Map<RestartableRead, number>();
  private reservedBytes = 0;
  private readonly channel: CallChannel;

  constructor(channel: CallChannel) {
    this.channel = channel;
  }

  /**
   * Returns true if the read must discard its reply and wait. A restarted read is deferred again only
   * if its reply has outgrown its reservation, so newer reads cannot starve it.
   */
  deferIfCongested(read: RestartableRead, replyBytes: number): boolean {
    if (this.channel.unsentBytes < unsentBytesMax) return false;
    if (replyBytes <= smallReplyBytesMax + (this.restarted.get(read) ?? 0)) return false;
    this.remove(read);
    this.waiting.set(read, replyBytes);
    return true;
  }

  /** Forgets a read and frees its reservation. Called when a read is answered or times out. */
  remove(read: RestartableRead): void {
    if (this.waiting.size + this.restarted.size === 0) return;
    this.reservedBytes -= this.restarted.get(read) ?? 0;
    this.restarted.delete(read);
    this.waiting.delete(read);
  }

  /** Restarts as many reads as there is room for. Called whenever a reply or an error has been sent. */
  restartReads(): void {
    for (const [read, replyBytes] of this.waiting) {
      if (this.channel.unsentBytes + this.reservedBytes >= unsentBytesMax) return;
      this.waiting.delete(read);
      this.restarted.set(read, replyBytes);
      this.reservedBytes += replyBytes;
      read.run();
    }
  }
}
