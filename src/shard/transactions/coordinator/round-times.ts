/**
 * Tracks the time at which a round reads each shard, and the expiries of its keys. It detects keys that
 * expire during the round, and clock skew between shards.
 */
import type { GroupId } from '../../../../raft/index.js';
import { TimeScale, type ShardTime } from '../../base/time-scale.js';

interface ShardClock {
  /** All snapshots of the shard's slots share this object, so that `advance` changes them all. */
  readonly time: { -readonly [K in keyof ShardTime]: ShardTime[K] };
  /** The earliest expiry, in log time, among the live keys that the round has read. */
  nextExpiryMs: number;
}

export class RoundTimes {
  private readonly clocks = new Map<GroupId, ShardClock>();
  /**
   * Maps each wall-clock expiry to its remaining TTL on the first shard where the round read a key with
   * that expiry.
   */
  private readonly remainingMsByExpiry = new Map<number, number>();

  /** Returns the time of a shard, which the first call for that shard fixes. */
  fix(shard: GroupId, { wallMs, logMs }: Pick<ShardTime, 'wallMs' | 'logMs'>): ShardTime {
    if (!this.clocks.has(shard)) {
      const time = { wallMs, logMs, scale: new TimeScale(wallMs, logMs) };
      this.clocks.set(shard, { time, nextExpiryMs: Infinity });
    }
    return this.get(shard);
  }

  get(shard: GroupId): ShardTime {
    return this.getClock(shard).time;
  }

  /**
   * Records the expiry of a key that was read. With clock skew, two keys with the same expiry can be
   * expired on one shard and live on another. In that case this returns the time until both have
   * expired, and otherwise 0.
   */
  noteExpiry(shard: GroupId, expiresAtMs: number): number {
    if (expiresAtMs === 0) return 0;
    const clock = this.getClock(shard);
    const remainingMs = expiresAtMs - clock.time.logMs;
    if (remainingMs > 0) clock.nextExpiryMs = Math.min(clock.nextExpiryMs, expiresAtMs);
    const wallMs = clock.time.scale.toWallExpiry(expiresAtMs);
    const otherMs = this.remainingMsByExpiry.get(wallMs) ?? remainingMs;
    this.remainingMsByExpiry.set(wallMs, otherMs);
    return remainingMs > 0 === otherMs > 0 ? 0 : Math.max(remainingMs, otherMs);
  }

  /** Returns false if the round would see the same keys at that log time of a shard. */
  differsAt(shard: GroupId, logTimeMs: number): boolean {
    const { time, nextExpiryMs } = this.getClock(shard);
    return logTimeMs < time.logMs || nextExpiryMs <= logTimeMs;
  }

  advance(shard: GroupId, logTimeMs: number): void {
    const { time } = this.getClock(shard);
    time.logMs = logTimeMs;
    time.wallMs = time.scale.toWallExpiry(logTimeMs);
  }

  private getClock(shard: GroupId): ShardClock {
    const clock = this.clocks.get(shard);
    if (clock === undefined) throw new Error(`the round has not read shard ${shard}`);
    return clock;
  }
}
