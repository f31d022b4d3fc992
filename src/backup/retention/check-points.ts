/**
 * Checks the files and the hash chain of restore points. It marks the first damaged point of each
 * segment (segments.ts), so that all commands know of it, and clears the marker after a repair. A
 * failed request or a concurrent prune never counts as damage.
 */
import { groupBy, sumBy } from '../../runtime/collections.js';
import { messageOf } from '../../runtime/errors.js';
import type { PointMarker } from '../format/point-markers.js';
import { UnreadablePoint, type PointHeader } from '../format/point-file.js';
import { countUp, createChainError, PointLog, type LogListing } from '../points/point-log.js';
import { readAhead } from '../points/read-ahead.js';
import { pointMarkerPath, type BackupRepository } from '../format/repository.js';
import { isPruned, readSegments, type Segment } from './segments.js';

/** The checker reads this many points at a time, and holds one pack (data file) of each in memory. */
const concurrentPointReads = 4;

export interface CheckOptions {
  /**
   * The checker calls this to choose the points whose files it reads whole. For the other points,
   * it checks the header, the hash chain and the total size of the packs.
   */
  readonly isDue: (header: PointHeader) => boolean;
  readonly signal?: AbortSignal;
}

export interface CheckedSegment extends Segment {
  /** The last point that passed. It is below `last` after damage, or if the log restarts. */
  readonly lastIntact: number;
  readonly damage: string | undefined;
}

export class PointChecker {
  /** The number of files that have been read whole. */
  filesRead = 0;
  private readonly repository: BackupRepository;
  private readonly log: PointLog;
  private readonly options: CheckOptions;
  private packsByPoint: ReadonlyMap<number, LogListing['packs']> = new Map();
  private markers: readonly PointMarker[] = [];

  constructor(repository: BackupRepository, options: CheckOptions) {
    this.repository = repository;
    this.log = new PointLog(repository.store);
    this.options = options;
  }

  /** Checks the segments that `includes` accepts, and yields the results, newest first. */
  async *checkSegments(
    includes: (segment: Segment) => boolean = () => true,
  ): AsyncGenerator<CheckedSegment, void> {
    const { repository } = this;
    const listing = await this.log.list();
    if (listing.numbers.length === 0) return;
    this.packsByPoint = groupBy(listing.packs, ({ number }) => number);
    this.markers = (await repository.list()).markedPoints.filter(({ kind }) => kind === 'damaged');
    for await (const segment of readSegments(repository, listing)) {
      const checked = includes(segment) ? await this.checkSegment(segment) : undefined;
      if (checked !== undefined) yield checked;
    }
  }

  /**
   * Checks the restore points that build on one backup, and updates the files that mark them as
   * damaged. Returns undefined if those points have been pruned meanwhile.
   */
  private async checkSegment(segment: Segment): Promise<CheckedSegment | undefined> {
    const { repository } = this;
    let lastIntact = segment.base.number;
    try {
      for await (const number of this.findIntactPoints(segment)) {
        lastIntact = number;
        await this.clearMarker(number);
      }
      // The check ends early at a point that restarts the log, and has then read that point's header.
      if (lastIntact < segment.last) await this.clearMarker(lastIntact + 1);
      return { ...segment, lastIntact, damage: undefined };
    } catch (error) {
      if (!(error instanceof UnreadablePoint)) throw error;
      if (await isPruned(repository, segment)) return undefined;
      const first = lastIntact + 1;
      if (this.findMarker(first) === undefined)
        await tryMarkPoints(repository, { first, last: first, kind: 'damaged' });
      return { ...segment, lastIntact, damage: error.message };
    }
  }

  /** Yields the number of each point that passes, and throws UnreadablePoint at the first that fails. */
  private async *findIntactPoints({ base, last }: Segment): AsyncGenerator<number, void> {
    const headers: PointHeader[] = [];
    let failure: UnreadablePoint | undefined;
    for await (const header of this.log.readHeaders(countUp(base.number + 1, last))) {
      this.options.signal?.throwIfAborted();
      if (header instanceof UnreadablePoint) failure = header;
      // The points after a restart of the log have no backup, so nothing depends on their files.
      else if (header.previousHash === undefined) break;
      else if (header.previousHash === (headers.at(-1) ?? base).hash) headers.push(header);
      else failure = createChainError(header.number);
      if (failure !== undefined) break;
    }
    yield* readAhead(headers, concurrentPointReads, async (header) => {
      if (this.mustRead(header)) await this.readFiles(header.number);
      return header.number;
    });
    if (failure !== undefined) throw failure;
  }

  /**
   * Returns true if a point's files must be read whole. An unexpected total size of its packs does not
   * prove damage by itself, because failed attempts leave additional packs.
   */
  private mustRead(header: PointHeader): boolean {
    const listedBytes = sumBy(this.packsByPoint.get(header.number) ?? [], ({ bytes }) => bytes);
    const isMarked = this.findMarker(header.number) !== undefined;
    return isMarked || listedBytes !== header.packBytes || this.options.isDue(header);
  }

  private async readFiles(number: number): Promise<void> {
    const { packs } = await this.log.read(number);
    for (const pack of packs) {
      this.options.signal?.throwIfAborted();
      await this.log.readPack(number, pack);
    }
    this.filesRead += 1 + packs.length;
  }

  private async clearMarker(number: number): Promise<void> {
    const marker = this.findMarker(number);
    if (marker !== undefined) await this.repository.clearMarker(pointMarkerPath(marker));
  }

  private findMarker(number: number): PointMarker | undefined {
    return this.markers.find(({ first }) => first === number);
  }
}

/** Writes a marker. A failure only prints a warning, because the credentials may be read-only. */
export async function tryMarkPoints(
  repository: BackupRepository,
  marker: PointMarker,
): Promise<void> {
  await repository.markPoints(marker).catch((error: unknown) => {
    repository.warn(`warning: other commands will not know of this damage: ${messageOf(error)}`);
  });
}
