/**
 * The client side of exactly-once writes. Each write gets a sequence number, by which the server
 * deduplicates retries. It also carries the lowest unfinished sequence number, so that the server
 * can drop older records.
 */
import { randomBytes } from 'node:crypto';
import type { SessionMessage } from '../../proto/messages.js';
import { processClock, type Clock } from '../runtime/clock.js';

/**
 * A write may be applied up to this long after its first attempt, measured in log time (the shard's
 * replicated clock).
 */
const writeLifetimeMs = 50_000;
/**
 * The monotonic clock stands still while a machine is suspended. The log time is therefore fetched
 * again once the wall clock has gained this much on it.
 */
const suspendMsMax = 5000;

/** A log time that a server reported, and the local monotonic time at which it arrived. */
interface LogTimeSample {
  readonly logTimeMs: number;
  readonly atMs: number;
}

type SessionClock = Pick<Clock, 'monotonicMs' | 'wallMs'>;

export class SessionTracker {
  /** Sixteen random bytes that identify this client. The id is never stored or reused. */
  private readonly clientId: Uint8Array;
  private readonly clock: SessionClock;
  private nextSequence = 1;
  private readonly unfinishedSequences = new Set<number>();
  /**
   * All lower sequence numbers are finished. This is tracked separately, because finding a Set's
   * first element scans past its deleted entries.
   */
  private lowestUnfinished = 1;
  /** The highest log time that any shard has reported. */
  private latestLogTime: LogTimeSample = { logTimeMs: 0, atMs: 0 };
  /** The wall clock minus the monotonic clock, when `latestLogTime` arrived. */
  private clockOffsetMs = 0;
  /** The log times of the shards that lag far behind `latestLogTime`, by shard id. */
  private readonly laggingShards = new Map<number, LogTimeSample>();

  constructor(clientId: Uint8Array = randomBytes(16), clock: SessionClock = processClock) {
    this.clientId = clientId;
    this.clock = clock;
  }

  /**
   * Whether a reply has reported the log time (the shard's clock) since the last suspend.
   * `beginWrite` needs it for a write's deadline.
   */
  get knowsLogTime(): boolean {
    const suspendedMs = this.clock.wallMs() - this.clock.monotonicMs() - this.clockOffsetMs;
    return this.latestLogTime.logTimeMs > 0 && suspendedMs < suspendMsMax;
  }

  /** Records the log time from a reply header. */
  recordLogTime(logTimeMs: number | undefined): void {
    if (logTimeMs === undefined || logTimeMs === 0) return;
    if (logTimeMs <= this.latestLogTime.logTimeMs && this.knowsLogTime) return;
    this.latestLogTime = { logTimeMs, atMs: this.clock.monotonicMs() };
    this.clockOffsetMs = this.clock.wallMs() - this.latestLogTime.atMs;
  }

  /** Returns whether a shard has reported a log time beyond a write's deadline. */
  hasSeenExpiry({ notAfterMs = 0 }: SessionMessage): boolean {
    return this.latestLogTime.logTimeMs > notAfterMs;
  }

  /**
   * Records that a shard rejected a write's `notAfterMs` as too far ahead. Later writes to that
   * shard use its own log time.
   */
  markShardLagging(shard: number, logTimeMs: number): void {
    this.laggingShards.set(shard, { logTimeMs, atMs: this.clock.monotonicMs() });
  }

  /**
   * Records that a shard rejected a write as expired, which means that the shard no longer lags.
   * Returns whether it did.
   */
  clearShardLag(shard: number): boolean {
    return this.laggingShards.delete(shard);
  }

  /**
   * Creates the session record for a new write. Every attempt must send the same sequence number
   * and deadline. `shard` is 0 if it is unknown.
   */
  beginWrite(shard = 0): SessionMessage {
    const sequence = this.nextSequence++;
    this.unfinishedSequences.add(sequence);
    const { logTimeMs, atMs } = this.laggingShards.get(shard) ?? this.latestLogTime;
    const serverNow = logTimeMs + (this.clock.monotonicMs() - atMs);
    return {
      clientId: this.clientId,
      sequence,
      firstUnacknowledged: this.findLowestUnfinished(),
      notAfterMs: Math.floor(serverNow + writeLifetimeMs),
    };
  }

  /**
   * Updates `firstUnacknowledged` before a write is sent, so that the server can discard the results of
   * writes that have finished since.
   */
  refresh(session: SessionMessage): void {
    if (this.unfinishedSequences.has(session.sequence))
      session.firstUnacknowledged = this.findLowestUnfinished();
  }

  /** Returns the lowest sequence number of the unfinished writes, of which there must be at least one. */
  private findLowestUnfinished(): number {
    while (!this.unfinishedSequences.has(this.lowestUnfinished)) this.lowestUnfinished += 1;
    return this.lowestUnfinished;
  }

  /** Marks a write as finished, whatever its outcome. The client must not retry it afterwards. */
  endWrite(session: SessionMessage): void {
    this.unfinishedSequences.delete(session.sequence);
  }
}
