/**
 * Finds the damage to RocksDB's list of files (the MANIFEST) that RocksDB itself would accept.
 *
 * Invariant: a database opens only if its WAL continues where its tables end. RocksDB takes a
 * truncated MANIFEST for an interrupted write. It then deletes the newest table as an orphan, and replays
 * the WAL that follows it. That leaves a hole in the state, below an applied index that is up to date:
 *
 *     MANIFEST    tables up to sequence 500    (the record of the table with 501 to 900 is lost)
 *     000012.log  batches from sequence 901
 *
 * A missing WAL file leaves the same hole. Without the file CURRENT, RocksDB may create a new database.
 */
import { readdirSync, readFileSync, readSync } from 'node:fs';
import { join } from 'node:path';
import { StateDamaged } from './engine.js';
import { blockBytes, headerBytes, lengthOffset, typeOffset } from './wal-gaps.js';
import { findHole, listWalFiles, unlessMissing, withFile } from './wal-gaps.js';

/** A record of these types begins an entry: it holds all of it, or its first fragment. */
const startingTypes = [1, 2];
/** The tag of the field of a MANIFEST entry that holds the last sequence number in the tables. */
const lastSequenceTag = 4;
/** The tags of the integer fields that can precede the last sequence number in an entry, and are skipped. */
const numberTags = [2, 3, 9, 10, 203];
/** A batch in the WAL begins with its sequence number (8 bytes) and its number of operations (4). */
const batchHeaderBytes = 12;

/** Throws `StateDamaged`. `assertUnlocked` must reject if a database is open in the directory. */
export async function checkManifest(
  directory: string,
  assertUnlocked: () => Promise<void>,
): Promise<void> {
  // A running node may delete a file at any time, and its lock then refuses this caller.
  const damage = unlessMissing(() => describeDamage(directory));
  if (damage === undefined) return;
  await assertUnlocked();
  throw new StateDamaged(damage);
}

function describeDamage(directory: string): string | undefined {
  const names = readdirSync(directory);
  if (!names.includes('CURRENT'))
    return names.some((name) => /^\d+\.(sst|log)$/.test(name)) ? 'CURRENT is missing' : undefined;
  const manifest = readFileSync(join(directory, 'CURRENT'), 'latin1').trimEnd();
  if (!/^MANIFEST-\d+$/.test(manifest) || !names.includes(manifest))
    return 'CURRENT names no existing MANIFEST';
  const path = join(directory, manifest);
  if (withFile(path, 'r', findHole) !== undefined) return `${manifest} has a range of zeros`;
  const [wal] = listWalFiles(directory);
  const first =
    wal === undefined ? undefined : withFile(join(directory, wal), 'r', readFirstSequence);
  const last = findLastSequence(readFileSync(path));
  if (first === undefined || last === undefined || first <= last + 1) return undefined;
  return `the tables in ${manifest} end at sequence ${last}, but ${wal} begins at ${first}`;
}

/** Returns the sequence number of the first batch of a WAL file, if it has one. */
function readFirstSequence(file: number): number | undefined {
  const bytes = Buffer.alloc(headerBytes + batchHeaderBytes);
  const isBatch =
    readSync(file, bytes, 0, bytes.length, 0) === bytes.length &&
    startingTypes.includes(bytes.readUInt8(typeOffset)) &&
    bytes.readUInt16LE(lengthOffset) >= batchHeaderBytes;
  return isBatch ? Number(bytes.readBigUInt64LE(headerBytes)) : undefined;
}

/** Returns the highest sequence number that the complete entries of a MANIFEST record. */
function findLastSequence(manifest: Buffer): number | undefined {
  let last: number | undefined;
  let fragments: Buffer[] = [];
  for (let at = 0; at + headerBytes <= manifest.length;) {
    const bytesLeftInBlock = blockBytes - (at % blockBytes);
    if (bytesLeftInBlock < headerBytes) {
      at += bytesLeftInBlock;
      continue;
    }
    const type = manifest.readUInt8(at + typeOffset);
    const end = at + headerBytes + manifest.readUInt16LE(at + lengthOffset);
    if (type === 0 || end > manifest.length) break;
    if (startingTypes.includes(type)) fragments = [];
    fragments.push(manifest.subarray(at + headerBytes, end));
    at = end;
    // The types 2 and 3 are followed by another fragment of the same entry.
    const sequence =
      type === 2 || type === 3 ? undefined : readLastSequence(Buffer.concat(fragments));
    if (sequence !== undefined) last = Math.max(last ?? 0, sequence);
  }
  return last;
}

/** An entry is a list of tags and values, which are variable-length integers up to the wanted one. */
function readLastSequence(entry: Buffer): number | undefined {
  let at = 0;
  const readVarint = (): number => {
    let value = 0;
    for (let factor = 1; at < entry.length; factor *= 128) {
      const byte = entry.readUInt8(at++);
      value += (byte % 128) * factor;
      if (byte < 128) break;
    }
    return value;
  };
  let tag = readVarint();
  for (; numberTags.includes(tag); tag = readVarint()) readVarint();
  return tag === lastSequenceTag ? readVarint() : undefined;
}
