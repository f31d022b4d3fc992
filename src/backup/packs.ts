/**
 * Reads and writes packs, the content-addressed data files of a backup. A pack is stored as
 * `data/SHA256`, so no file is ever overwritten.
 *
 * - A pack is 16 random bytes followed by blocks.
 * - A block is a u32 length followed by whole records (records.ts), compressed with gzip.
 *
 * The random bytes give each pack a new name, because `prune` may be about to delete an old pack
 * with the same records.
 */
import { createHash, randomBytes } from 'node:crypto';
import { promisify } from 'node:util';
import { constants, gunzip, gunzipSync, gzip, gzipSync } from 'node:zlib';
import { KiB, MiB } from '../bytes.js';
import { Unhealthy } from '../command-errors.js';
import type { Pack, Place } from './manifest.js';
import { inParallel } from './parallel.js';
import type { Store } from './stores/store.js';

export const packFolder = 'data';

export interface PackSizes {
  readonly packBytesMax: number;
  /** The target size of a block before compression. The last chunk of records may exceed it. */
  readonly blockBytes: number;
}

/** The pack size also bounds memory, because a writer buffers a pack until it is full. */
const defaultSizes: PackSizes = { packBytesMax: 16 * MiB, blockBytes: MiB };
const headBytes = 4;
const randomLength = 16;
/**
 * The limit for decompressing a block. It exceeds any valid block, and keeps a damaged one from
 * exhausting memory.
 */
const blockBytesMax = 1024 * MiB;

/**
 * Blocks up to this size are compressed synchronously, because the thread pool would cost more than
 * it saves.
 */
const smallBytes = 64 * KiB;
/** The size of a reader's read-ahead window. An extent that is larger is fetched on its own. */
const windowBytes = 8 * MiB;
/**
 * Extents of one pack with at most this gap between them are fetched in one request, which is
 * cheaper than two.
 */
const gapBytesMax = 256 * KiB;
const readsAtOnce = 4;
const gzipMagic = Buffer.of(0x1f, 0x8b, 0x08);

const [gzipInThread, gunzipInThread] = [promisify(gzip), promisify(gunzip)];

export class PackWriter {
  private readonly store: Store;
  /** All packs of the backup. The list is shared by all writers, and each appends its own packs. */
  private readonly packs: Pack[];
  private readonly sizes: PackSizes;
  /** The blocks of the pack that is being filled. */
  private blocks: Buffer[] = [];
  private bytes = 0;
  /** The index in `packs` of the pack that is being filled. */
  private index = -1;

  constructor(store: Store, packs: Pack[], sizes = defaultSizes) {
    this.store = store;
    this.packs = packs;
    this.sizes = sizes;
  }

  /**
   * Writes the records of one slot and returns their extents. `onChunk` receives each chunk before
   * it is compressed.
   */
  async write(
    pieces: AsyncIterable<Uint8Array>,
    onPiece: (piece: Uint8Array) => void,
  ): Promise<readonly Place[]> {
    const places: Place[] = [];
    let [block, bytes]: [Uint8Array[], number] = [[], 0];
    const end = async (): Promise<void> => {
      if (bytes > 0) addPlace(places, await this.writeBlock(Buffer.concat(block, bytes)));
      [block, bytes] = [[], 0];
    };
    for await (const piece of pieces) {
      onPiece(piece);
      block.push(piece);
      bytes += piece.byteLength;
      if (bytes >= this.sizes.blockBytes) await end();
    }
    await end();
    return places;
  }

  private async writeBlock(records: Buffer): Promise<Place> {
    const packed = await compress(records);
    const size = headBytes + packed.byteLength;
    if (this.bytes + size > this.sizes.packBytesMax) await this.end();
    if (this.bytes === 0) {
      this.index = this.packs.push({ sha256: '', bytes: 0 }) - 1;
      [this.blocks, this.bytes] = [[randomBytes(randomLength)], randomLength];
    }
    const head = Buffer.alloc(headBytes);
    head.writeUInt32BE(packed.byteLength);
    this.blocks.push(head, packed);
    this.bytes += size;
    return [this.index, this.bytes - size, size];
  }

  /** Writes the buffered pack to the store, unless it is empty. */
  async end(): Promise<void> {
    if (this.bytes === 0) return;
    const pack = Buffer.concat(this.blocks, this.bytes);
    [this.blocks, this.bytes] = [[], 0];
    const sha256 = digest(pack);
    this.packs[this.index] = { sha256, bytes: pack.byteLength };
    await this.store.write(`${packFolder}/${sha256}`, pack);
  }
}

function digest(bytes: Uint8Array): string {
  return createHash('sha256').update(bytes).digest('hex');
}

/** Appends an extent to a list, merging it with the last one if they are adjacent. */
function addPlace(places: Place[], [pack, from, bytes]: Place): void {
  const last = places.at(-1);
  if (last?.[0] === pack && last[1] + last[2] === from)
    places[places.length - 1] = [pack, last[1], last[2] + bytes];
  else places.push([pack, from, bytes]);
}

async function compress(records: Buffer): Promise<Buffer> {
  const options = { level: constants.Z_BEST_SPEED };
  if (records.byteLength <= smallBytes) return gzipSync(records, options);
  return gzipInThread(records, options);
}

async function expand(packed: Buffer): Promise<Buffer> {
  const options = { maxOutputLength: blockBytesMax };
  return packed.byteLength <= smallBytes / 4
    ? gunzipSync(packed, options)
    : gunzipInThread(packed, options);
}

/** Tells a PackReader in advance which slots will be read, so that it can read ahead. */
export interface ReadPlan {
  readonly packs: readonly Pack[];
  /** The slots, in the order in which they will be read. */
  readonly slots: readonly { readonly places: readonly Place[] }[];
}

/**
 * Reads the records of slots from packs. After incremental backups, neighbouring slots are spread
 * over many packs. The reader therefore takes the next extents of its plan as a read-ahead window,
 * and fetches them pack by pack in a few range requests.
 */
export class PackReader {
  private readonly store: Store;
  private readonly packs: readonly Pack[];
  private readonly plan: readonly Place[];
  private window = new Map<Place, Buffer>();

  constructor(store: Store, { packs, slots }: ReadPlan) {
    this.store = store;
    this.packs = packs;
    this.plan = slots.flatMap(({ places }) => places);
  }

  /**
   * Yields whole records, one block at a time. Rejects with Unhealthy if a pack is missing or
   * damaged.
   */
  async *read(places: readonly Place[]): AsyncGenerator<Buffer> {
    for (const place of places) {
      if (!this.window.has(place)) await this.fetch(this.windowFrom(place));
      const bytes = this.window.get(place);
      if (bytes === undefined) throw new Error('the requested extent is not in the read plan');
      yield* expandBlocks(bytes, this.nameOf(place[0]));
    }
  }

  private nameOf(pack: number): string {
    return this.packs[pack]?.sha256 ?? '';
  }

  private windowFrom(first: Place): readonly Place[] {
    const ahead = this.plan.slice(this.plan.indexOf(first));
    let bytes = 0;
    const end = ahead.findIndex(([, , length]) => (bytes += length) > windowBytes);
    return end < 0 ? ahead : ahead.slice(0, Math.max(1, end));
  }

  private async fetch(places: readonly Place[]): Promise<void> {
    this.window = new Map();
    await inParallel(readsAtOnce, mergeRanges(places), async (ranges) => {
      for (const { pack, from, end, places: inside } of ranges) {
        const sha256 = this.nameOf(pack);
        const bytes = await readPack(this.store, sha256, { from, length: end - from });
        if (bytes.byteLength < end - from) throw missing(sha256);
        for (const place of inside) {
          const start = place[1] - from;
          // Copying the extent lets the garbage collector free the gaps of the fetched range.
          this.window.set(place, Buffer.from(bytes.subarray(start, start + place[2])));
        }
      }
    });
  }
}

/** A byte range of a pack that one request fetches. */
interface Range {
  readonly pack: number;
  readonly from: number;
  end: number;
  readonly places: Place[];
}

function mergeRanges(places: readonly Place[]): readonly Range[] {
  const ranges: Range[] = [];
  for (const place of places.toSorted((a, b) => a[0] - b[0] || a[1] - b[1])) {
    const [pack, from, bytes] = place;
    const last = ranges.at(-1);
    if (last?.pack === pack && from - last.end <= gapBytesMax) {
      last.end = from + bytes;
      last.places.push(place);
    } else ranges.push({ pack, from, end: from + bytes, places: [place] });
  }
  return ranges;
}

/**
 * Decompresses the blocks of one extent and yields the records of each. `sha256` identifies the
 * pack in errors.
 */
export async function* expandBlocks(bytes: Buffer, sha256: string): AsyncGenerator<Buffer> {
  for (let at = 0; at < bytes.byteLength;) {
    const start = at + headBytes;
    if (start > bytes.byteLength) throw damaged(sha256);
    at = start + bytes.readUInt32BE(at);
    if (at > bytes.byteLength) throw damaged(sha256);
    yield await expand(bytes.subarray(start, at)).catch(() => {
      throw damaged(sha256);
    });
  }
}

/** Reads a whole pack, and verifies its content against the SHA-256 in its name. */
export async function readCheckedPack(store: Store, sha256: string): Promise<Buffer> {
  const bytes = await readPack(store, sha256);
  if (digest(bytes) !== sha256) throw damaged(sha256);
  return bytes;
}

export function isPackName(name: string): boolean {
  return /^[0-9a-f]{64}$/.test(name);
}

/**
 * Returns true if a file in `data/` has the gzip magic number where a pack's first block starts.
 */
export async function hasPackHeader(store: Store, name: string): Promise<boolean> {
  const part = { from: randomLength + headBytes, length: gzipMagic.byteLength };
  return (await store.read(`${packFolder}/${name}`, part))?.equals(gzipMagic) === true;
}

/** Throws Unhealthy unless the listing of `data/` contains every pack with its expected length. */
export function requirePacks(files: ReadonlyMap<string, number>, packs: readonly Pack[]): void {
  for (const { sha256, bytes } of packs) if (files.get(sha256) !== bytes) throw missing(sha256);
}

async function readPack(
  store: Store,
  sha256: string,
  part?: { readonly from: number; readonly length: number },
): Promise<Buffer> {
  const bytes = await store.read(`${packFolder}/${sha256}`, part);
  if (bytes === undefined) throw missing(sha256);
  return bytes;
}

/** Creates the error for a pack that is missing or truncated. */
function missing(sha256: string): Unhealthy {
  return unusable(sha256, 'missing or incomplete');
}

function damaged(sha256: string): Unhealthy {
  return unusable(sha256, 'damaged');
}

/**
 * Creates the error for a pack that cannot be read. Incremental backups share packs, so the remedy
 * is a full backup.
 */
function unusable(sha256: string, problem: string): Unhealthy {
  return new Unhealthy(
    `pack ${sha256} is ${problem}: copy ${packFolder}/${sha256} from another copy of the backup directory, or use another backup; ` +
      'create the next backup without --since, which needs no earlier files',
  );
}
