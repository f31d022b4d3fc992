/**
 * A sliding window for the scan of a migration between distant nodes, where a single request at a
 * time would leave the link idle during every round trip.
 *
 * Invariant: a slot is in at most one request, because requests can overtake each other, and the
 * target ignores a chunk that does not continue at its cursor. For example, 16 slots travel in 16
 * requests of 512 KiB, and each reply starts another request.
 */
import { KiB, MiB } from '../../runtime/bytes.js';
import type { ScanPosition } from '../../shard/export/packed-export.js';
import { listStepSlots } from '../../shard/migration/migration-step.js';
import type { Slot } from '../../slots/slot.js';
import {
  quickRequestMs,
  readScanWindow,
  windowBytesMax as requestBytesMax,
  windowBytesMin,
  type PackedScanOptions,
} from './packed-scan.js';
import type { Chunks } from './spec.js';

/** The requests in flight take as much memory as one request of `PackedScan` with its read-ahead. */
export const inFlightBytesMax = 2 * requestBytesMax;
/** A request of this size fits into the initial window of an HTTP/2 stream, which saves a round trip. */
const preferredRequestBytes = 512 * KiB;

/** The scan of one batch of slots, as the migration driver provides it. */
export interface BatchScan {
  /** The round trip to the farthest node. */
  readonly distanceMs: number;
  /** Returns the migration's rate limit, or undefined if the scan must stop. */
  readonly getBytesPerSecond: () => number | undefined;
  /** Lists the unfinished scans, according to the target's latest replies. */
  readonly listPositions: () => readonly ScanPosition[];
  /** Sends the chunks of these slots, and resolves when the target has replied. */
  readonly send: (chunks: Chunks, slots: readonly Slot[]) => Promise<void>;
  /** Waits as long as the rate limit requires after sending these bytes. */
  readonly throttle: (bytes: number) => Promise<void>;
}

export class ParallelScan {
  private readonly options: PackedScanOptions;
  /** The congestion window, which limits the bytes of all requests in flight. */
  private windowBytes = windowBytesMin;

  constructor(options: PackedScanOptions) {
    this.options = options;
  }

  /** Reads the chunks of a batch's first request, which must be answered before `run` can start. */
  readFirst(from: readonly ScanPosition[], bytesPerSecond: number): Promise<Chunks> {
    const bytesMax = Math.min(preferredRequestBytes, this.windowBytes);
    return readScanWindow(this.options, from, bytesMax, bytesPerSecond);
  }

  /** Scans until the batch is copied, the scan must stop, or a request fails. No request outlives the call. */
  async run(scan: BatchScan): Promise<void> {
    const requests = new Set<Promise<void>>();
    const busySlots = new Set<Slot>();
    const failures: unknown[] = [];
    let inFlightBytes = 0;
    try {
      while (failures.length === 0) {
        const bytesPerSecond = scan.getBytesPerSecond();
        const positions = scan.listPositions();
        if (bytesPerSecond === undefined || positions.length === 0) break;
        const idle = positions.filter(({ slot }) => !busySlots.has(slot));
        const bytesMax = this.chooseRequestBytes(positions.length);
        if (idle.length === 0 || inFlightBytes + bytesMax > this.windowBytes) {
          await Promise.race(requests);
          continue;
        }
        const chunks = await readScanWindow(this.options, idle, bytesMax, bytesPerSecond);
        const slots = [...new Set(chunks.steps.flatMap(listStepSlots))];
        // A chunk of tiny records counts as full, because it is as much work for the target.
        const bytes = Math.max(bytesMax, chunks.bytes);
        for (const slot of slots) busySlots.add(slot);
        inFlightBytes += bytes;
        const request = this.adjustWindow(scan.send(chunks, slots), chunks.bytes, scan.distanceMs)
          .catch((error: unknown) => void failures.push(error))
          .finally(() => {
            for (const slot of slots) busySlots.delete(slot);
            inFlightBytes -= bytes;
            requests.delete(request);
          });
        requests.add(request);
        await scan.throttle(chunks.bytes);
      }
    } finally {
      await Promise.all(requests);
    }
    if (failures.length === 0) return;
    this.windowBytes = windowBytesMin;
    throw failures[0];
  }

  /** Divides the window among the slots. A few large slots can fill it only with large requests. */
  private chooseRequestBytes(slotCount: number): number {
    const shareBytes = Math.floor(this.windowBytes / slotCount / MiB) * MiB;
    return Math.min(Math.max(preferredRequestBytes, shareBytes), requestBytesMax, this.windowBytes);
  }

  /** Doubles the window in each round trip while replies are quick, and halves it while they are slow. */
  private async adjustWindow(
    request: Promise<void>,
    bytes: number,
    distanceMs: number,
  ): Promise<void> {
    const { clock } = this.options;
    const sinceMs = clock.monotonicMs();
    await request;
    // A request travels to the target's leader and on to its followers. A large one also waits for its HTTP/2 window.
    const roundTrips = bytes < MiB ? 2 : 3;
    const queuedMs = clock.monotonicMs() - sinceMs - roundTrips * distanceMs;
    if (queuedMs < quickRequestMs)
      this.windowBytes = Math.min(inFlightBytesMax, this.windowBytes + bytes);
    if (queuedMs > 2 * quickRequestMs)
      this.windowBytes = Math.max(windowBytesMin, this.windowBytes - Math.ceil(bytes / 2));
  }
}
