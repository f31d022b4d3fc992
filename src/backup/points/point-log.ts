/**
 * The point log is the append-only, hash-chained sequence of restore points in a repository's `log/`
 * directory. A point's packs (data files) are written first, and creating its own file commits it.
 * Every file name begins with the point's number, so pruning needs only a listing.
 */
import type { Pack } from '../format/manifest.js';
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

  async list(): Promise<LogListing> {
    const numbers: number[] = [];
    const packs: LogListing['packs'][number][] = [];
    for (const [name, bytes] of await this.store.list(logDirectory)) {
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

  /** Returns whether a point has a file. Polling with this method is much cheaper than a listing. */
  async has(number: number): Promise<boolean> {
    return (await this.store.read(pointPath(number), { from: 0, length: 1 })) !== undefined;
  }

  async read(number: number): Promise<Point> {
    return decodePoint(await this.readFile(number, pointPath(number)), number);
  }

  async readHeader(number: number): Promise<PointHeader> {
    const part = { from: 0, length: headerBytesMax };
    return decodePointHeader(await this.readFile(number, pointPath(number), part), number);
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
  async readPack(number: number, { sha256 }: Pick<Pack, 'sha256'>): Promise<Buffer> {
    const path = pointPackPath(number, sha256);
    const bytes = await this.readFile(number, path);
    if (hashBytes(bytes) !== sha256) throw new UnreadablePoint(number, `${path} is damaged`);
    return bytes;
  }

  /**
   * Yields the points that follow `after`, up to number `last`. Each of them must name the hash of
   * the point before it, so no point is skipped, and none comes from another log (D691). The walk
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

  private async readFile(
    number: number,
    ...[path, part]: Parameters<BackupStore['read']>
  ): Promise<Buffer> {
    const bytes = await this.store.read(path, part).catch((error: unknown) => {
      const isBadSector = (error as NodeJS.ErrnoException).code === 'EIO';
      throw isBadSector ? new UnreadablePoint(number, `${path} is unreadable (EIO)`) : error;
    });
    if (bytes === undefined) throw new UnreadablePoint(number, `${path} is missing`);
    return bytes;
  }
}

export function createChainError(number: number): UnreadablePoint {
  return new UnreadablePoint(number, `${pointPath(number)} does not continue point ${number - 1}`);
}

/** Yields the integers from `first` to `last`, both included. */
export function* countUp(first: number, last: number): Generator<number, void> {
  for (let number = first; number <= last; number++) yield number;
}
