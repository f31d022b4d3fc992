/**
 * Monitors the free space of the data directory. Below the reserve, the node rejects writes that
 * add data, while reads and deletes continue. This keeps the disk from filling up completely, which
 * would stop the node. The monitor also reclaims space after large deletes, such as a flush, a
 * migration or the removal of a replica.
 */
import type { Cancel, Clock } from './clock.js';

/**
 * The polling interval. A fast disk writes about 50 MB in this time, so the reserve must be larger
 * than that.
 */
const pollIntervalMs = 100;

/**
 * While the node writes nothing, only other processes can fill the disk, so only every tenth poll
 * measures it.
 */
const idlePollsPerMeasurement = 10;

/**
 * A nearly full disk counts as healthy again once its free space reaches this multiple of the
 * reserve. Without this hysteresis, compactions, which allocate and free many MiB, would make
 * leadership flap.
 */
const recoveryFactor = 1.25;
/** The shortest interval between two attempts to reclaim space. */
const reclaimIntervalMs = 10_000;
/**
 * The pause between two steps of reclaiming space, which leaves the event loop mostly free for
 * requests.
 */
const reclaimPauseMs = 20;
/** A replica stops counting as stored data shortly before it is deleted, so reclaiming waits. */
const reclaimDelayMs = 2000;

export interface DiskSpaceOptions {
  /** Returns the free bytes on the file system of the data directory. */
  readonly measure: () => Promise<number>;
  /** The free space below which the disk counts as full. */
  readonly reserveBytes: number;
  /** Space is reclaimed once the stored data has shrunk by this many bytes. */
  readonly largeDeleteBytes: number;
  readonly clock: Clock;
  /** Returns a counter that grows whenever this node writes to the disk. */
  readonly writtenBytes: () => number;
  /** Called when the disk becomes full, and when it recovers. */
  readonly onChange: (full: boolean, freeBytes: number) => void;
  /** Frees the disk space of deleted data, calling `pause` between steps. Never rejects. */
  readonly reclaim: (freeBytes: number, pause: () => Promise<void>) => Promise<void>;
  readonly onError: (error: unknown) => void;
}

export class DiskSpace {
  freeBytes = Number.POSITIVE_INFINITY;
  /** Whether the free space has fallen below the reserve and not yet recovered. */
  full = false;
  /** Returns the size of the data in this node's replicas. */
  getStoredBytes: () => number = () => 0;
  private readonly options: DiskSpaceOptions;
  private stopPolling: Cancel = () => undefined;
  private lastWrittenBytes = 0;
  private isReclaiming = false;
  private nextReclaimAtMs = Number.NEGATIVE_INFINITY;
  private pollsSkipped = 0;
  /** The largest size of the stored data since the last large delete. */
  private peakStoredBytes = 0;
  /** The time from which the space of a large delete is to be reclaimed, if there was one. */
  private reclaimDueAtMs = Number.POSITIVE_INFINITY;

  private constructor(options: DiskSpaceOptions) {
    this.options = options;
  }

  /**
   * Measures the free space once before returning, and then ten times a second (once a second while
   * the node writes nothing).
   */
  static async open(options: DiskSpaceOptions): Promise<DiskSpace> {
    const space = new DiskSpace(options);
    await space.refreshFreeSpace();
    space.stopPolling = options.clock.every(pollIntervalMs, () => {
      if (space.isMeasurementDue()) space.refreshFreeSpace().catch(options.onError);
    });
    return space;
  }

  get reserveBytes(): number {
    return this.options.reserveBytes;
  }

  close(): void {
    this.stopPolling();
  }

  private isMeasurementDue(): boolean {
    const written = this.options.writtenBytes();
    if (written === this.lastWrittenBytes && ++this.pollsSkipped < idlePollsPerMeasurement)
      return false;
    this.lastWrittenBytes = written;
    this.pollsSkipped = 0;
    return true;
  }

  /** Schedules reclaiming if the stored data has shrunk enough. */
  private detectLargeDelete(): void {
    const { clock, largeDeleteBytes } = this.options;
    const storedBytes = this.getStoredBytes();
    this.peakStoredBytes = Math.max(this.peakStoredBytes, storedBytes);
    if (this.peakStoredBytes - storedBytes < largeDeleteBytes) return;
    this.peakStoredBytes = storedBytes;
    this.reclaimDueAtMs = clock.monotonicMs() + reclaimDelayMs;
  }

  /**
   * Reclaims the space of deleted data. Normally later writes trigger this, but an idle node has
   * none, and a nearly full disk rejects them.
   */
  private async reclaim(): Promise<void> {
    const { clock, reclaim } = this.options;
    if (this.isReclaiming || clock.monotonicMs() < this.nextReclaimAtMs) return;
    this.isReclaiming = true;
    if (clock.monotonicMs() >= this.reclaimDueAtMs) this.reclaimDueAtMs = Number.POSITIVE_INFINITY;
    await reclaim(
      this.freeBytes,
      () =>
        new Promise((resolve) => {
          clock.after(reclaimPauseMs, resolve);
        }),
    );
    this.isReclaiming = false;
    this.nextReclaimAtMs = clock.monotonicMs() + reclaimIntervalMs;
  }

  private async refreshFreeSpace(): Promise<void> {
    this.freeBytes = await this.options.measure();
    const { reserveBytes, clock } = this.options;
    const full = this.freeBytes < (this.full ? recoveryFactor * reserveBytes : reserveBytes);
    this.detectLargeDelete();
    if (full || clock.monotonicMs() >= this.reclaimDueAtMs) void this.reclaim();
    if (full === this.full) return;
    this.full = full;
    this.options.onChange(full, this.freeBytes);
  }
}
