/** Damages the files of a stopped node in the ways in which disks do. */
import { expect } from 'chai';
import { existsSync, linkSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { statSync, truncateSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

/** A byte of a file. */
export interface Spot {
  readonly path: string;
  readonly at: number;
}

export const faults = [
  'a flipped bit',
  'zeros',
  'EIO on reading',
  'truncation',
  'removal',
] as const;
export type Fault = (typeof faults)[number];

const sectorBytes = 4096;

/** Returns the value of BAD_SECTORS for jepsen/native/bad-sector.c, which is empty unless reads are to fail. */
export function inflict(fault: Fault, spots: readonly Spot[], scratch: string): string {
  expect(spots, 'the places to damage').to.not.eql([]);
  const sectors: string[] = [];
  for (const { path, at } of spots) {
    const content = readFileSync(path);
    const sector = at - (at % sectorBytes);
    if (fault === 'a flipped bit') content.writeUInt8(content.readUInt8(at) ^ 1, at);
    if (fault === 'zeros') content.fill(0, sector, Math.min(sector + sectorBytes, content.length));
    writeFileSync(path, content);
    if (fault === 'truncation') truncateSync(path, at);
    if (fault === 'removal') rmSync(path);
    if (fault !== 'EIO on reading') continue;
    const { ino } = statSync(path);
    // This link keeps the inode's number from being given to another file.
    linkSync(path, join(scratch, `bad-${ino}`));
    sectors.push(`${ino}:${at}`);
  }
  return sectors.join();
}

/** Lists the files of a directory that are not empty. */
function listFiles(directory: string, pattern: RegExp): readonly string[] {
  return (existsSync(directory) ? readdirSync(directory) : [])
    .filter((name) => pattern.test(name))
    .sort()
    .map((name) => join(directory, name))
    .filter((path) => statSync(path).isFile() && statSync(path).size > 0);
}

/** Returns the middle of what was written. Trailing zeros are space that was only reserved. */
function findMiddle(path: string): Spot {
  return { path, at: readFileSync(path).findLastIndex((byte) => byte !== 0) >> 1 };
}

/** Finds bytes in the tables of a node. They must be random, so that compression has left them as they are. */
export function findInTables(directory: string, wanted: Buffer): readonly Spot[] {
  return listFiles(join(directory, 'state'), /\.sst$/)
    .map((path) => ({ path, at: readFileSync(path).indexOf(wanted) }))
    .filter(({ at }) => at >= 0);
}

/** Reads the position of the index from a table's footer, or from the block that lists its other blocks. */
function findIndex({ path }: Spot): Spot {
  const content = readFileSync(path);
  const name = Buffer.from('rocksdb.index');
  // The first entries of that block are the filter and the index. A name shares its start with the one before.
  let at = content.lastIndexOf(name) + name.length;
  if (content.lastIndexOf(name) < content.length - 400) at = content.length - 52;
  const readVarint = (): number => {
    let value = 0;
    for (let factor = 1, byte = 128; byte >= 128; factor *= 128) {
      byte = content.readUInt8(at++);
      value += (byte % 128) * factor;
    }
    return value;
  };
  if (at === content.length - 52) for (let skipped = 0; skipped < 2; skipped++) readVarint();
  const [offset, length] = [readVarint(), readVarint()];
  expect(offset + length, 'the end of the index').to.be.within(content.length / 2, content.length);
  return { path, at: offset + (length >> 1) };
}

/** For each kind of file, finds the places to damage. `record` is where a chosen record is stored. */
export const files = {
  "a table's data": (_: string, record: readonly Spot[]) => record,
  "a table's index": (_: string, record: readonly Spot[]) => record.map(findIndex),
  MANIFEST: (directory: string) =>
    // The last entry names the newest table, and RocksDB itself would not notice its loss.
    listFiles(join(directory, 'state'), /^MANIFEST-/).map((path) => ({
      path,
      at: statSync(path).size - 20,
    })),
  CURRENT: (directory: string) => listFiles(join(directory, 'state'), /^CURRENT$/).map(findMiddle),
  "RocksDB's log": (directory: string) =>
    listFiles(join(directory, 'state'), /^\d+\.log$/)
      .slice(0, 1)
      .map(findMiddle),
  'the Raft log': (directory: string) =>
    listFiles(join(directory, 'raft-log'), /\.segment$/)
      .slice(-2, -1)
      .map(findMiddle),
  'the identity': (directory: string) =>
    listFiles(directory, /^(identity|founders)\.json$/).map(findMiddle),
  'every other file': (directory: string) =>
    [
      ...listFiles(directory, /^(?!identity\.json|founders\.json|.*\.log$)/),
      ...listFiles(join(directory, 'state'), /^(?!MANIFEST-|CURRENT$|\d+\.(sst|log)$)/),
    ].map(findMiddle),
} as const satisfies Record<
  string,
  (directory: string, record: readonly Spot[]) => readonly Spot[]
>;

export type FileKind = keyof typeof files;
