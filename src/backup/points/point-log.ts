/**
 * The point log is the append-only, hash-chained sequence of restore points in a repository's `log/`
 * directory. A point's packs (data files) are written first, and creating its own file commits it.
 * Every file name begins with the point's number, so pruning needs only a listing.
 */
import type { Pack } from '../format/manifest.js';
import {
  isBadSector,
  listConfirmed,
  readAndDecode,
  readExpecting,
  type FilePart,
} from '../stores/reread.js';
import type { BackupStore } from '../stores/store.js';
import {
  decodePoint,
  decodePointHeader,
  encodePoint,
  hashBytes,
  headerBytesMax,
  logDirectory,
  parseLogFileName,
  pointPackPath,
  pointPath,
  UnreadablePoint,
  type NewPoint,
  type Point,
  type PointHeader,
  type PointId,
} from '../format/point-file.js';
import { applyPoint, type PointState } from './point-state.js';
import { readAhead } from './read-ahead.js';

const concurrentHeaderReads = 32;
const concurrentPointReads = 8;
/** The file of every point begins with these bytes. */
const pointPrefix = Buffer.from('{"hash":"');

/** The result of one listing of `log/`. */
export interface LogListing {
  /** The numbers of the points that have a file, in ascending order. */
  readonly numbers: readonly number[];
  /** All packs with the number of their point, including those that failed attempts have left. */
  readonly packs: readonly (Pack & { readonly number: number })[];
}

/** Reads and appends points. Reads reject with UnreadablePoint if a file is missing or damaged. */
export class PointLog {
  readonly store: BackupStore;

  constructor(store: BackupStore) {
    this.store = store;
  }

  /**
   * Lists the restore points. A faulty listing that omits the newest one looks complete, so this method merges
   * two listings.
   */
  async list(): Promise<LogListing> {
    const numbers: number[] = [];
    const packs: LogListing['packs'][number][] = [];
    for (const [name, bytes] of await listConfirmed(this.store, logDirectory)) {
      const file = parseLogFileName(name);
      if (file === undefined) continue;
      if (file.sha256 === undefined) numbers.push(file.number);
      else packs.push({ number: file.number, sha256: file.sha256, bytes });
    }
    return { numbers: numbers.sort((a, b) => a - b), packs };
  }

  /** Commits a point whose packs are stored. Returns undefined if another point has its number. */
  async append(point: NewPoint): Promise<Point | undefined> {
    const { bytes, hash } = encodePoint(point);
    return (await this.store.create(pointPath(point.number), bytes))
      ? { ...point, hash }
      : undefined;
  }

  /**
   * Polls for a point's file, with one small read. A wrong reply can hide the file from one call, so
   * a caller that acts on its absence uses `isMissing`.
   */
  async has(number: number): Promise<boolean> {
    const isPlausible = (bytes: Buffer | undefined): boolean => bytes?.equals(pointPrefix) ?? true;
    const part = { from: 0, length: pointPrefix.length };
    return (await readExpecting(this.store, pointPath(number), isPlausible, part)) !== undefined;
  }

  /** Returns true if two reads find no file of this point. */
  async isMissing(number: number): Promise<boolean> {
    return !(await this.has(number)) && !(await this.has(number));
  }

  read(number: number): Promise<Point> {
    return this.readFile(number, pointPath(number), (bytes) => decodePoint(bytes, number));
  }

  readHeader(number: number): Promise<PointHeader> {
    const part = { from: 0, length: headerBytesMax };
    return this.readFile(
      number,
      pointPath(number),
      (bytes) => decodePointHeader(bytes, number),
      part,
    );
  }

  /** Yields the header of each of these points in order, or the reason why it cannot be read. */
  readHeaders(numbers: Iterable<number>): AsyncGenerator<PointHeader | UnreadablePoint, void> {
    return readAhead(numbers, concurrentHeaderReads, (number) =>
      this.readHeader(number).catch((error: unknown) => {
        if (error instanceof UnreadablePoint) return error;
        throw error;
      }),
    );
  }

  /** Reads a whole pack of a point, and verifies its SHA-256. */
  readPack(number: number, { sha256 }: Pick<Pack, 'sha256'>): Promise<Buffer> {
    const path = pointPackPath(number, sha256);
    return this.readFile(number, path, (bytes) => {
      if (hashBytes(bytes) !== sha256) throw new UnreadablePoint(number, `${path} is damaged`);
      return bytes;
    });
  }

  /**
   * Yields the points that follow `after`, up to number `last`. Each of them must name the hash of
   * the point before it, so no point is skipped, and none comes from another log. The walk
   * calls `prefetch` for several points concurrently, and yields a point once its call has resolved.
   */
  async *walk(
    after: PointId,
    last: number,
    prefetch?: (point: Point) => Promise<void>,
  ): AsyncGenerator<Point, void> {
    const read = async (number: number): Promise<Point> => {
      const point = await this.read(number);
      await prefetch?.(point);
      return point;
    };
    let previous = after;
    const numbers = countUp(after.number + 1, last);
    for await (const point of readAhead(numbers, concurrentPointReads, read)) {
      if (point.previousHash !== previous.hash) throw createChainError(point.number);
      previous = point;
      yield point;
    }
  }

  /** Returns the state at a point, by reading all points since its checkpoint. */
  async readState(number: number): Promise<PointState> {
    const first = await this.read((await this.readHeader(number)).checkpoint);
    if (first.checkpoint !== first.number) throw createChainError(first.number + 1);
    let state = applyPoint(undefined, first);
    for await (const point of this.walk(first, number)) state = applyPoint(state, point);
    return state;
  }

  private readFile<T>(
    number: number,
    path: string,
    decode: (bytes: Buffer) => T,
    part?: FilePart,
  ): Promise<T> {
    const decodeFound = (bytes: Buffer | undefined): T => {
      if (bytes === undefined) throw new UnreadablePoint(number, `${path} is missing`);
      return decode(bytes);
    };
    return readAndDecode(this.store, path, decodeFound, part).catch((error: unknown) => {
      throw isBadSector(error) ? new UnreadablePoint(number, `${path} is unreadable (EIO)`) : error;
    });
  }
}

export function createChainError(number: number): UnreadablePoint {
  return new UnreadablePoint(number, `${pointPath(number)} does not continue point ${number - 1}`);
}

/** Yields the integers from `first` to `last`, both included. */
export function* countUp(first: number, last: number): Generator<number, void> {
  for (let number = first; number <= last; number++) yield number;
}
