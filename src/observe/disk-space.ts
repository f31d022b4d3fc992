/**
 * Monitors the free space of the data directory. Below the reserve, the node rejects writes that
 * add data, while reads and deletes continue. This keeps the disk from filling up completely, which
 * would stop the node. The monitor also reclaims space after large deletes, such as a flush, a
 * migration or the removal of a replica.
 */
import type { Cancel, Clock } from '../runtime/clock.js';
import { sleep } from '../runtime/waits.js';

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
/**
 * A disk with room may hold this multiple of the stored data after a large delete. Less garbage is
 * not worth a rewrite of all files.
 */
const spaceAmplificationMax = 1.5;

export interface ReclaimRequest {
  readonly freeBytes: number;
  readonly isFull: boolean;
  /** After a large delete, returns how many bytes of values may remain on the disk. */
  readonly getValueBytesMax: (() => number) | undefined;
}

export interface DiskMeasurement {
  readonly freeBytes: number;
  readonly sizeBytes: number;
}

export interface DiskSpaceOptions {
  /** Measures the file system of the data directory. */
  readonly measure: () => Promise<DiskMeasurement>;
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
  readonly reclaim: (request: ReclaimRequest, pause: () => Promise<void>) => Promise<void>;
  readonly onError: (error: unknown) => void;
}

export class DiskSpace {
  freeBytes = Number.POSITIVE_INFINITY;
  sizeBytes = 0;
  /** Whether the free space has fallen below the reserve and not yet recovered. */
  full = false;
  /** Returns the size of the data in this node's replicas. */
  private getStoredBytes: () => number = () => 0;
  /** Returns the size of the watch history on disk, which `getStoredBytes` does not include. */
  private getHistoryBytes: () => number = () => 0;
  private readonly options: DiskSpaceOptions;
  private stopPolling: Cancel = () => undefined;
  private lastWrittenBytes = 0;
  private isReclaiming = false;
  private nextReclaimAtMs = Number.NEGATIVE_INFINITY;
  private pollsSkipped = 0;
  /** The largest size of the stored data since the last large delete. */
  private peakStoredBytes = 0;
  private peakHistoryBytes = 0;
  /** The time from which the space of a large delete is to be reclaimed, if there was one. */
  private reclaimDueAtMs = Number.POSITIVE_INFINITY;
  /** True if the last large delete was reclaimed while the disk had room. */
  private hasToleratedGarbage = false;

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

  /**
   * Starts to watch for large deletes; called once the replicas are open. If the disk holds more
   * than they do, the difference counts as a delete, whose reclaiming a restart has interrupted.
   */
  watchStoredBytes(
    getStoredBytes: () => number,
    valueBytesOnDisk: number,
    getHistoryBytes = (): number => 0,
  ): void {
    this.getStoredBytes = getStoredBytes;
    this.getHistoryBytes = getHistoryBytes;
    this.peakStoredBytes = valueBytesOnDisk - getHistoryBytes();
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

  /** Schedules reclaiming if the stored data or the watch history has shrunk enough. */
  private detectLargeDelete(): void {
    const { clock, largeDeleteBytes } = this.options;
    const storedBytes = this.getStoredBytes();
    this.peakStoredBytes = Math.max(this.peakStoredBytes, storedBytes);
    const historyBytes = this.getHistoryBytes();
    this.peakHistoryBytes = Math.max(this.peakHistoryBytes, historyBytes);
    // The history must also have halved, because routine trimming comes with writes that cause compactions anyway.
    const hasHistoryShrunk =
      this.peakHistoryBytes - historyBytes >= Math.max(largeDeleteBytes, historyBytes);
    if (this.peakStoredBytes - storedBytes < largeDeleteBytes && !hasHistoryShrunk) return;
    this.peakHistoryBytes = historyBytes;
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
    const followsLargeDelete = clock.monotonicMs() >= this.reclaimDueAtMs;
    if (followsLargeDelete) {
      this.reclaimDueAtMs = Number.POSITIVE_INFINITY;
      this.hasToleratedGarbage = !this.full;
    }
    const getValueBytesMax = followsLargeDelete ? this.createValueLimit() : undefined;
    await reclaim({ freeBytes: this.freeBytes, isFull: this.full, getValueBytesMax }, () =>
      sleep(clock, reclaimPauseMs),
    );
    this.isReclaiming = false;
    this.nextReclaimAtMs = clock.monotonicMs() + reclaimIntervalMs;
  }

  /** The limit rises with later writes. It does not fall with later deletes, which get their own run. */
  private createValueLimit(): () => number {
    const getLiveBytes = (): number => this.getStoredBytes() + this.getHistoryBytes();
    const liveAtStart = getLiveBytes();
    return () =>
      Math.max(liveAtStart, getLiveBytes()) * (this.full ? 1 : spaceAmplificationMax) +
      this.options.largeDeleteBytes;
  }

  private async refreshFreeSpace(): Promise<void> {
    ({ freeBytes: this.freeBytes, sizeBytes: this.sizeBytes } = await this.options.measure());
    const { reserveBytes, clock } = this.options;
    const full = this.freeBytes < (this.full ? recoveryFactor * reserveBytes : reserveBytes);
    this.detectLargeDelete();
    if (full !== this.full) {
      this.full = full;
      // The garbage that earlier deletes were allowed to leave is now worth reclaiming.
      if (full && this.hasToleratedGarbage) this.reclaimDueAtMs = clock.monotonicMs();
      this.options.onChange(full, this.freeBytes);
    }
    if (full || clock.monotonicMs() >= this.reclaimDueAtMs) void this.reclaim();
  }
}
