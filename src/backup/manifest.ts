/**
 * A backup's manifest lists its slots, and the packs (data files) that hold their records. It is a
 * JSON file with the fields `format`, `backup`, and `sha256`, the checksum of the JSON text of
 * `backup`. Later versions must read every format that an earlier version has written.
 */
import { createHash } from 'node:crypto';
import { z } from 'zod';
import { slotOf } from '../slots/slot.js';
import { Unhealthy, UsageError } from '../command-errors.js';

const manifestFormatVersion = 1;

const nonNegativeInt = z.number().int().nonnegative();
const packSchema = z.object({ sha256: z.string().regex(/^[0-9a-f]{64}$/), bytes: nonNegativeInt });
/**
 * An extent locates consecutive blocks in a pack file, as [pack index, byte offset, byte length].
 */
const extentSchema = z.tuple([nonNegativeInt, nonNegativeInt, nonNegativeInt]);
const slotSchema = z.object({
  slot: nonNegativeInt,
  /**
   * If this slot is a pin (a separate slot for a hot key or prefix), the key or prefix in base64.
   * Absent for a hash slot.
   */
  pin: z.object({ key: z.string(), isPrefix: z.boolean() }).exactOptional(),
  /** The slot's ownership epoch, which rises whenever the slot moves to another shard. */
  epoch: nonNegativeInt,
  /** The slot's change number, which every write raises. */
  change: nonNegativeInt,
  /**
   * The shard's checksum of the slot. Older backups lack it, and an incremental backup then copies
   * the slot again.
   */
  shardSum: nonNegativeInt.exactOptional(),
  logTimeMs: nonNegativeInt,
  keys: nonNegativeInt,
  bytes: nonNegativeInt,
  /** The checksum of the slot's backed-up records. */
  sum: nonNegativeInt,
  /** The locations of the slot's records in the pack files. */
  places: z.array(extentSchema),
});
const backupSchema = z.object({
  id: z.string(),
  clusterId: z.string(),
  takenMs: nonNegativeInt,
  isConsistent: z.boolean(),
  packs: z.array(packSchema),
  slots: z.array(slotSchema),
});
const manifestFileSchema = z.object({
  format: nonNegativeInt,
  sha256: z.string(),
  backup: z.unknown(),
});

export type Manifest = z.output<typeof backupSchema>;
export type ManifestSlot = z.output<typeof slotSchema>;
/** A data file of a backup, identified by its SHA-256. */
export type Pack = z.output<typeof packSchema>;
/** A byte range in a pack file: [pack index, byte offset, byte length]. */
export type Extent = z.output<typeof extentSchema>;

export function encodeManifest(manifest: Manifest): string {
  return JSON.stringify({
    format: manifestFormatVersion,
    sha256: hashJson(manifest),
    backup: manifest,
  });
}

/**
 * Parses and validates a manifest; `name` identifies the backup in errors. Throws UsageError for a
 * newer format, and Unhealthy if the manifest is damaged.
 */
export function decodeManifest(text: string, name: string): Manifest {
  let file: z.output<typeof manifestFileSchema>;
  try {
    file = manifestFileSchema.parse(JSON.parse(text));
  } catch {
    throw createDamagedManifestError(name);
  }
  if (file.format > manifestFormatVersion)
    throw new UsageError(
      `backup ${name} has format ${file.format}, and this version reads formats up to ${manifestFormatVersion}: ` +
        'use the version that wrote it, or a newer one',
    );
  const backup = backupSchema.safeParse(file.backup);
  if (hashJson(file.backup) !== file.sha256 || !backup.success)
    throw createDamagedManifestError(name);
  return backup.data;
}

function hashJson(backup: unknown): string {
  return createHash('sha256').update(JSON.stringify(backup)).digest('hex');
}

function createDamagedManifestError(name: string): Unhealthy {
  return new Unhealthy(
    `the manifest of backup ${name} is damaged: copy backups/${name}.json from another copy of the backup directory; if there is ` +
      'none, remove this file, and use another backup',
  );
}

/**
 * Returns the slot's own number or, for a pin (a separate slot for a hot key), the hash slot of the
 * pinned key. Keys move between a hash slot and its pins without raising the change number, so
 * these slots are always backed up together.
 */
export function findHashSlot({ slot, pin }: Pick<ManifestSlot, 'slot' | 'pin'>): number {
  return pin === undefined ? slot : slotOf(Buffer.from(pin.key, 'base64'));
}

/**
 * Groups items by a numeric key, such as their hash slot. Groups are ordered by their first item.
 */
export function groupBy<T>(all: readonly T[], getKey: (each: T) => number): Map<number, T[]> {
  const groups = new Map<number, T[]>();
  for (const each of all) {
    const group = groups.get(getKey(each));
    if (group === undefined) groups.set(getKey(each), [each]);
    else group.push(each);
  }
  return groups;
}
