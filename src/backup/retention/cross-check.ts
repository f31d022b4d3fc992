/**
 * Checks restore points against an independent copy of the same data. A backup reads whole slots, and
 * a point reads the key journal, so a write that the journal has missed shows up as a difference.
 *
 * Invariant: a backup, merged with the points that follow it, equals the next backup. If it does not,
 * all of those points are marked, because it is unknown which of them is wrong.
 */
import { findHashSlot, type Manifest, type ManifestSlot } from '../format/manifest.js';
import { UnreadablePack } from '../format/packs.js';
import type { PointMarker } from '../format/point-markers.js';
import { materializePoint, type MaterializeOptions } from '../points/materialize.js';
import type { MergeOptions } from '../points/merge-changes.js';
import { UnreadablePoint } from '../format/point-file.js';
import { withScratch } from '../points/scratch.js';
import { areTotalsEqual, emptyTotals } from '../format/records.js';
import type { BackupRepository } from '../format/repository.js';
import { ContentMismatch } from '../format/verify.js';
import { PointChecker } from './check-points.js';
import { isPruned, type Segment } from './segments.js';

/** The hash slots are divided into this many samples, and each cross-check compares one of them. */
const sampleCount = 16;
/** A sample consists of ranges of this many slots, so it spans the shards with few range requests. */
const slotsPerRange = 64;

/**
 * Compares a sample of a new backup's slots with the points that lead to it, and marks and prints any
 * damage. Rejects if the comparison or the marker fails for another reason.
 */
export async function crossCheck(
  repository: BackupRepository,
  manifest: Manifest,
  signal: AbortSignal,
): Promise<void> {
  const { point } = manifest;
  if (point === undefined) return;
  const checker = new PointChecker(repository, { isDue: () => false, signal });
  const { value: segment } = await checker.checkSegments((each) => leadsTo(each, manifest)).next();
  if (segment?.damage !== undefined) repository.warn(`warning: ${segment.damage}`);
  if (segment?.lastIntact !== point.number) return;
  const sample = Number.parseInt(point.sha256.slice(0, 8), 16) % sampleCount;
  const includesHashSlot = (slot: number): boolean =>
    Math.floor(slot / slotsPerRange) % sampleCount === sample;
  try {
    await compareSegment(repository, segment, manifest, { includesHashSlot, signal });
  } catch (error) {
    signal.throwIfAborted();
    if (await isPruned(repository, segment)) return;
    if (error instanceof ContentMismatch)
      await repository.markPoints(createMismatchMarker(segment));
    else if (error instanceof UnreadablePack) await repository.markDamaged(error.sha256);
    else if (error instanceof UnreadablePoint)
      await repository.markPoints({ first: error.number, last: error.number, kind: 'damaged' });
    else throw error;
    repository.warn(`warning: ${error.message}`);
  }
}

/** Returns true if a segment has points, and the last of them has the cut of this backup. */
export function leadsTo({ base, last }: Segment, { point }: Manifest): boolean {
  return last === point?.number && base.number < last;
}

export function createMismatchMarker({ base, last }: Segment): PointMarker {
  return { first: base.number + 1, last, kind: 'mismatched' };
}

/** Rejects with ContentMismatch unless the points of a segment turn its backup into `next`. */
export async function compareSegment(
  repository: BackupRepository,
  segment: Segment,
  next: Manifest,
  options: MergeOptions = {},
): Promise<void> {
  const bySlot = (slots: readonly ManifestSlot[]): ReadonlyMap<number, ManifestSlot> =>
    new Map(slots.map((slot) => [slot.slot, slot]));
  const found = bySlot(
    await mergeSegment(repository, segment, { ...options, skipsChecksums: true }),
  );
  const expected = bySlot(
    next.slots.filter((slot) => options.includesHashSlot?.(findHashSlot(slot)) !== false),
  );
  for (const slot of new Set([...found.keys(), ...expected.keys()]))
    if (!areTotalsEqual(found.get(slot) ?? emptyTotals, expected.get(slot) ?? emptyTotals))
      throw new ContentMismatch(
        `points ${segment.base.number + 1} to ${segment.last} do not match backup ${next.id} in slot ${slot}: ` +
          `use that backup or backup ${segment.backup} instead, and run quorate cluster check`,
      );
}

/** Merges a segment as a restore of its last point would, and returns the totals of each slot. */
export async function mergeSegment(
  repository: BackupRepository,
  { backup, last }: Segment,
  options: MaterializeOptions = {},
): Promise<readonly ManifestSlot[]> {
  const base = await repository.readListedManifest(backup);
  const { manifest } = await withScratch((scratch) =>
    materializePoint(repository, base, last, scratch, options),
  );
  return manifest.slots;
}
