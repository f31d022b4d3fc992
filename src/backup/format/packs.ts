/**
 * Reads and writes packs, the content-addressed data files of a backup. A pack is stored as
 * `data/SHA256`, so no file is ever overwritten.
 *
 * - A pack is a salt of 16 bytes followed by blocks. The salt's first 6 bytes identify the attempt
 *   that wrote it, except in version 0.4.0 and earlier, and the rest is random.
 * - A block is a u32 length followed by whole records (records.ts), compressed with gzip.
 *
 * The random bytes give each pack a new name, because `prune` may be about to delete an old pack
 * with the same records.
 */
import { createHash, randomBytes } from 'node:crypto';
import { promisify } from 'node:util';
import { constants, gunzip, gunzipSync, gzip, gzipSync } from 'node:zlib';
import { ByteWriter, KiB, MiB } from '../../runtime/bytes.js';
import { Unhealthy } from '../../runtime/command-errors.js';
import type { Pack, Extent } from './manifest.js';
import { runWorkers } from '../../runtime/parallel.js';
import { decodeStoredGzip, encodeStoredGzip } from './stored-gzip.js';
import { isBadSector, listConfirmed, readAndDecode, type FilePart } from '../stores/reread.js';
import type { BackupStore } from '../stores/store.js';

export const packDirectory = 'data';

export interface PackSizes {
  readonly packBytesMax: number;
  /**
   * The target size of a block before compression. A block may exceed it by its last chunk of
   * records.
   */
  readonly blockBytes: number;
  /** Blocks up to this size, which must be below 64 KiB, are not compressed. By default, every block is compressed. */
  readonly storedBytesMax?: number;
}

/** The pack size also bounds memory, because a writer buffers a pack until it is full. */
export const defaultPackSizes: PackSizes = { packBytesMax: 16 * MiB, blockBytes: MiB };
const blockHeaderBytes = 4;
export const saltBytes = 16;
const saltPrefixBytes = 6;
/**
 * The limit for decompressing a block. It exceeds any valid block, and keeps a damaged one from
 * exhausting memory.
 */
const blockBytesMax = 1024 * MiB;

/**
 * Blocks up to this size are compressed synchronously, because handing them to the thread pool
 * would take longer.
 */
const syncCompressionBytesMax = 64 * KiB;
/** The largest buffer that zlib is given for its output. Larger results come in several. */
const outputBufferBytesMax = 4 * MiB;
/** The part of its window that deflate cannot use for matches. */
const deflateLookaheadBytes = 262;
/** The size of a reader's read-ahead window. An extent that is larger is fetched on its own. */
const readAheadBytes = 8 * MiB;
/**
 * Two byte ranges of one pack file are fetched in a single request if at most this many bytes lie
 * between them, because one request is cheaper than two.
 */
const mergedGapBytesMax = 256 * KiB;
const concurrentReads = 4;
const gzipMagic = Buffer.of(0x1f, 0x8b, 0x08);

const gzipAsync = promisify(gzip);
const gunzipAsync = promisify(gunzip);

interface PackTarget extends Pick<BackupStore, 'write'> {
  readonly saltPrefix?: Buffer;
}

export class PackWriter {
  private readonly store: PackTarget;
  /** All packs of the backup. The list is shared by all writers, and each appends its own packs. */
  private readonly packs: Pack[];
  private readonly sizes: PackSizes;
  /** The pack that is being filled. Its memory is reused for the next one. */
  private readonly buffer = new ByteWriter();
  /** The index in `packs` of the pack that is being filled. */
  private packIndex = -1;

  constructor(store: PackTarget, packs: Pack[], sizes = defaultPackSizes) {
    this.store = store;
    this.packs = packs;
    this.sizes = sizes;
  }

  /**
   * Writes the records of one slot, and returns their locations in the pack files. `onChunk`
   * receives each chunk before it is compressed.
   */
  async write(
    chunks: AsyncIterable<Uint8Array>,
    onChunk: (chunk: Uint8Array) => void,
  ): Promise<readonly Extent[]> {
    const places: Extent[] = [];
    let [block, bytes]: [Uint8Array[], number] = [[], 0];
    const flushBlock = async (): Promise<void> => {
      const records = (block.length === 1 ? block[0] : undefined) ?? Buffer.concat(block, bytes);
      if (bytes > 0) appendExtent(places, await this.writeBlock(records));
      [block, bytes] = [[], 0];
    };
    for await (const chunk of chunks) {
      onChunk(chunk);
      block.push(chunk);
      bytes += chunk.byteLength;
      if (bytes >= this.sizes.blockBytes) await flushBlock();
    }
    await flushBlock();
    return places;
  }

  /** Compresses and appends one block. Calls must not overlap. */
  async writeBlock(records: Uint8Array): Promise<Extent> {
    const { buffer } = this;
    const compressed =
      records.byteLength <= (this.sizes.storedBytesMax ?? -1)
        ? encodeStoredGzip(records)
        : await compress(records);
    const size = blockHeaderBytes + compressed.byteLength;
    if (buffer.size + size > this.sizes.packBytesMax) await this.flushPack();
    if (buffer.size === 0) {
      this.packIndex = this.packs.push({ sha256: '', bytes: 0 }) - 1;
      const salt = randomBytes(saltBytes);
      this.store.saltPrefix?.copy(salt);
      buffer.raw(salt);
    }
    buffer.lengthPrefixed(compressed);
    return [this.packIndex, buffer.size - size, size];
  }

  /** Writes the buffered pack to the store, unless it is empty. */
  async flushPack(): Promise<void> {
    if (this.buffer.size === 0) return;
    const pack = this.buffer.view();
    const sha256 = sha256Hex(pack);
    this.packs[this.packIndex] = { sha256, bytes: pack.byteLength };
    await this.store.write(`${packDirectory}/${sha256}`, pack);
    this.buffer.truncate(0);
  }
}

function sha256Hex(bytes: Uint8Array): string {
  return createHash('sha256').update(bytes).digest('hex');
}

/** Appends an extent to a list, merging it with the last one if they are adjacent. */
function appendExtent(places: Extent[], [pack, from, bytes]: Extent): void {
  const last = places.at(-1);
  if (last?.[0] === pack && last[1] + last[2] === from)
    places[places.length - 1] = [pack, last[1], last[2] + bytes];
  else places.push([pack, from, bytes]);
}

/**
 * Compresses a block with buffers that fit its size. zlib's defaults allocate 272 KiB for even the
 * smallest slot, and return a large block in pieces of 16 KiB, each through the thread pool.
 */
async function compress(records: Uint8Array): Promise<Buffer> {
  const { byteLength } = records;
  const neededBits = Math.ceil(Math.log2(byteLength + deflateLookaheadBytes));
  const windowBits = Math.min(neededBits, constants.Z_MAX_WINDOWBITS);
  const options = {
    level: constants.Z_BEST_SPEED,
    chunkSize: chooseOutputBufferBytes(byteLength),
    windowBits,
    // This keeps the hash table as large as the window, which is zlib's default proportion.
    memLevel: windowBits - 7,
  };
  if (byteLength <= syncCompressionBytesMax) return gzipSync(records, options);
  return gzipAsync(records, options);
}

async function decompress(compressed: Buffer): Promise<Buffer> {
  const stored = decodeStoredGzip(compressed);
  if (stored !== undefined) return stored;
  // A gzip stream ends with the size of its content.
  const chunkSize = chooseOutputBufferBytes(compressed.readUInt32LE(compressed.byteLength - 4));
  const options = { maxOutputLength: blockBytesMax, chunkSize };
  return compressed.byteLength <= syncCompressionBytesMax / 4
    ? gunzipSync(compressed, options)
    : gunzipAsync(compressed, options);
}

/** Leaves some room, because zlib allocates a second buffer as soon as the first one is full. */
function chooseOutputBufferBytes(contentBytes: number): number {
  return Math.min(contentBytes, outputBufferBytesMax) + constants.Z_MIN_CHUNK;
}

/** Tells a PackReader in advance which slots will be read, so that it can read ahead. */
export interface ReadPlan {
  readonly packs: readonly Pack[];
  /** The slots, in the order in which they will be read. */
  readonly slots: readonly { readonly places: readonly Extent[] }[];
}

/**
 * Reads the records of slots from pack files. After incremental backups, neighbouring slots are
 * spread over many packs. The reader therefore prefetches the next byte ranges of its ReadPlan, and
 * merges those of the same pack into a few range requests.
 */
export class PackReader {
  private readonly store: BackupStore;
  private readonly packs: readonly Pack[];
  private readonly plannedExtents: readonly Extent[];
  private prefetchedExtents = new Map<Extent, Buffer>();

  constructor(store: BackupStore, { packs, slots }: ReadPlan) {
    this.store = store;
    this.packs = packs;
    this.plannedExtents = slots.flatMap(({ places }) => places);
  }

  /**
   * Yields whole records, one block at a time. Rejects with Unhealthy if a pack is missing or
   * damaged.
   */
  async *read(places: readonly Extent[]): AsyncGenerator<Buffer> {
    for (const extent of places) {
      if (!this.prefetchedExtents.has(extent))
        await this.prefetchExtents(this.selectExtentsToPrefetch(extent));
      const bytes = this.prefetchedExtents.get(extent);
      if (bytes === undefined) throw new Error('the requested extent is not in the read plan');
      yield* this.decompressExtent(extent, bytes);
    }
  }

  /**
   * Yields the blocks of an extent. A part of a pack has no hash, so a wrong reply shows only here. The
   * extent is then fetched again, and continues after the blocks that have passed their CRC.
   */
  private async *decompressExtent(
    [pack, from, length]: Extent,
    prefetched: Buffer,
  ): AsyncGenerator<Buffer> {
    const sha256 = this.getPackName(pack);
    let passed = 0;
    try {
      for await (const block of decompressBlocks(prefetched, sha256)) {
        yield block;
        passed++;
      }
    } catch (error) {
      if (!(error instanceof UnreadablePack)) throw error;
      const bytes = await readPack(this.store, sha256, { from, length });
      for await (const block of decompressBlocks(bytes, sha256)) if (passed-- <= 0) yield block;
    }
  }

  private getPackName(pack: number): string {
    return this.packs[pack]?.sha256 ?? '';
  }

  private selectExtentsToPrefetch(first: Extent): readonly Extent[] {
    const ahead = this.plannedExtents.slice(this.plannedExtents.indexOf(first));
    let bytes = 0;
    const end = ahead.findIndex(([, , length]) => (bytes += length) > readAheadBytes);
    return end < 0 ? ahead : ahead.slice(0, Math.max(1, end));
  }

  private async prefetchExtents(places: readonly Extent[]): Promise<void> {
    this.prefetchedExtents = new Map();
    await runWorkers(concurrentReads, mergeRanges(places), async (ranges) => {
      for (const { pack, from, end, extents: inside } of ranges) {
        const sha256 = this.getPackName(pack);
        const bytes = await readPack(this.store, sha256, { from, length: end - from });
        for (const extent of inside) {
          const start = extent[1] - from;
          // The extent is copied, so that the rest of the fetched buffer can be garbage collected.
          this.prefetchedExtents.set(extent, Buffer.from(bytes.subarray(start, start + extent[2])));
        }
      }
    });
  }
}

/** A byte range of a pack that one request fetches. */
interface FetchRange {
  readonly pack: number;
  readonly from: number;
  end: number;
  readonly extents: Extent[];
}

function mergeRanges(places: readonly Extent[]): readonly FetchRange[] {
  const ranges: FetchRange[] = [];
  for (const extent of places.toSorted((a, b) => a[0] - b[0] || a[1] - b[1])) {
    const [pack, from, bytes] = extent;
    const last = ranges.at(-1);
    if (last?.pack === pack && from - last.end <= mergedGapBytesMax) {
      last.end = from + bytes;
      last.extents.push(extent);
    } else ranges.push({ pack, from, end: from + bytes, extents: [extent] });
  }
  return ranges;
}

/**
 * Decompresses the blocks of one extent and yields the records of each. `sha256` identifies the
 * pack in errors.
 */
export async function* decompressBlocks(bytes: Buffer, sha256: string): AsyncGenerator<Buffer> {
  for (let at = 0; at < bytes.byteLength;) {
    const start = at + blockHeaderBytes;
    if (start > bytes.byteLength) throw createDamagedPackError(sha256);
    at = start + bytes.readUInt32BE(at);
    if (at > bytes.byteLength) throw createDamagedPackError(sha256);
    yield await decompress(bytes.subarray(start, at)).catch(() => {
      throw createDamagedPackError(sha256);
    });
  }
}

/** Reads a whole pack, and verifies its content against the SHA-256 in its name. */
export function readAndVerifyPack(store: BackupStore, sha256: string): Promise<Buffer> {
  return readPack(store, sha256);
}

export function isPackName(name: string): boolean {
  return /^[0-9a-f]{64}$/.test(name);
}

/**
 * Returns true if a file in `data/` has the gzip magic number where a pack's first block starts.
 */
export async function hasPackHeader(store: BackupStore, name: string): Promise<boolean> {
  const part = { from: saltBytes + blockHeaderBytes, length: gzipMagic.byteLength };
  return (await store.read(`${packDirectory}/${name}`, part))?.equals(gzipMagic) === true;
}

export function computeSaltPrefix(attemptId: string): Buffer {
  return createHash('sha256').update(attemptId).digest().subarray(0, saltPrefixBytes);
}

/** Returns true if this pack (a data file) was written by one of the named backup attempts. */
export async function isPackOf(
  store: BackupStore,
  name: string,
  attemptIds: readonly string[],
): Promise<boolean> {
  const prefix = await store.read(`${packDirectory}/${name}`, { from: 0, length: saltPrefixBytes });
  return prefix !== undefined && attemptIds.some((id) => prefix.equals(computeSaltPrefix(id)));
}

/** Returns the sizes of the files in `data/`. It lists them again if one of `expected` is lacking. */
export function listPacks(
  store: BackupStore,
  expected: readonly Pack[],
): Promise<ReadonlyMap<string, number>> {
  return listConfirmed(store, packDirectory, (files) => hasPacks(files, expected));
}

export function hasPacks(files: ReadonlyMap<string, number>, packs: readonly Pack[]): boolean {
  return packs.every(({ sha256, bytes }) => files.get(sha256) === bytes);
}

/** Throws Unhealthy unless the listing of `data/` contains every pack with its expected length. */
export function requirePacks(files: ReadonlyMap<string, number>, packs: readonly Pack[]): void {
  for (const { sha256, bytes } of packs)
    if (files.get(sha256) !== bytes) throw createMissingPackError(sha256);
}

/** Reads a whole pack and checks its hash, or reads a part and checks its length. */
function readPack(store: BackupStore, sha256: string, part?: FilePart): Promise<Buffer> {
  const check = (bytes: Buffer | undefined): Buffer => {
    if (bytes === undefined || bytes.byteLength < (part?.length ?? 0))
      throw createMissingPackError(sha256);
    if (part === undefined && sha256Hex(bytes) !== sha256) throw createDamagedPackError(sha256);
    return bytes;
  };
  return readAndDecode(store, `${packDirectory}/${sha256}`, check, part).catch((error: unknown) => {
    // A bad sector would otherwise fail every later backup that reads this pack.
    throw isBadSector(error) ? createPackError(sha256, 'unreadable (EIO)') : error;
  });
}

/** Thrown if a pack is missing, truncated or damaged. */
export class UnreadablePack extends Unhealthy {
  readonly sha256: string;

  constructor(sha256: string, message: string) {
    super(message);
    this.sha256 = sha256;
  }
}

/** Creates the error for a pack that is missing or truncated. */
function createMissingPackError(sha256: string): Unhealthy {
  return createPackError(sha256, 'missing or incomplete');
}

function createDamagedPackError(sha256: string): Unhealthy {
  return createPackError(sha256, 'damaged');
}

/**
 * Creates the error for a pack that cannot be read. Incremental backups share packs, so the remedy
 * is a full backup.
 */
function createPackError(sha256: string, problem: string): Unhealthy {
  return new UnreadablePack(
    sha256,
    `pack ${sha256} is ${problem}: copy ${packDirectory}/${sha256} from another copy of the backup directory, or use another backup; ` +
      'create the next backup without --since, which needs no earlier files',
  );
}
