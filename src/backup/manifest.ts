/**
 * The manifest of a backup: what it has, and where. It is JSON: `format`, `sha256` of the JSON text of `backup`, and
 * `backup`. Later versions of the program read every format that an earlier one has written.
 */
import { createHash } from 'node:crypto';
import { z } from 'zod';
import { slotOf } from '../slots/slot.js';
import { Unhealthy, UsageError } from '../command-errors.js';

const format = 1;

const int = z.number().int().nonnegative();
const packSchema = z.object({ sha256: z.string().regex(/^[0-9a-f]{64}$/), bytes: int });
/** Blocks in a row: index of their pack, their first byte, and their length. */
const placeSchema = z.tuple([int, int, int]);
const slotSchema = z.object({
  slot: int,
  /** Key or prefix in base64; absent: a hash slot. */
  pin: z.object({ key: z.string(), isPrefix: z.boolean() }).exactOptional(),
  epoch: int,
  change: int,
  /** Absent in the first backups: then the slot is copied again. */
  shardSum: int.exactOptional(),
  logTimeMs: int,
  keys: int,
  bytes: int,
  sum: int,
  places: z.array(placeSchema),
});
const backupSchema = z.object({
  id: z.string(),
  clusterId: z.string(),
  takenMs: int,
  isConsistent: z.boolean(),
  packs: z.array(packSchema),
  slots: z.array(slotSchema),
});
const fileSchema = z.object({ format: int, sha256: z.string(), backup: z.unknown() });

export type Manifest = z.output<typeof backupSchema>;
export type StoredSlot = z.output<typeof slotSchema>;
export type Pack = z.output<typeof packSchema>;
export type Place = z.output<typeof placeSchema>;

export function encodeManifest(manifest: Manifest): string {
  return JSON.stringify({ format, sha256: digest(manifest), backup: manifest });
}

/** `name`: of the backup, for errors. Throws UsageError for a newer format, and Unhealthy for damage. */
export function decodeManifest(text: string, name: string): Manifest {
  let file: z.output<typeof fileSchema>;
  try {
    file = fileSchema.parse(JSON.parse(text));
  } catch {
    throw damaged(name);
  }
  if (file.format > format)
    throw new UsageError(
      `backup ${name} has format ${file.format}, and this program reads formats up to ${format}: ` +
        'use the program that wrote it, or a newer one',
    );
  const backup = backupSchema.safeParse(file.backup);
  if (digest(file.backup) !== file.sha256 || !backup.success) throw damaged(name);
  return backup.data;
}

function digest(backup: unknown): string {
  return createHash('sha256').update(JSON.stringify(backup)).digest('hex');
}

function damaged(name: string): Unhealthy {
  return new Unhealthy(
    `the manifest of backup ${name} is damaged: copy backups/${name}.json from another copy of the folder; if there is ` +
      'none, remove this file, and use another backup',
  );
}

/** A hash slot with its pins. Keys move between them without a new change number, so they are saved together. */
export function homeOf({ slot, pin }: Pick<StoredSlot, 'slot' | 'pin'>): number {
  return pin === undefined ? slot : slotOf(Buffer.from(pin.key, 'base64'));
}

/** Groups items by a number, such as their hash slot, in the order of the first of each group. */
export function groupBy<T>(all: readonly T[], keyOf: (each: T) => number): Map<number, T[]> {
  const groups = new Map<number, T[]>();
  for (const each of all) {
    const group = groups.get(keyOf(each));
    if (group === undefined) groups.set(keyOf(each), [each]);
    else group.push(each);
  }
  return groups;
}
