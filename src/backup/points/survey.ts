/**
 * Determines which restore points can be restored, from listings and headers alone. A point is
 * restorable if an undamaged backup was taken from its cut, or if it is intact and continues a restorable point.
 * Damage inside a pack (a data file) is reported here only after a verification has marked that point.
 */
import { groupBy, sumBy } from '../../runtime/collections.js';
import { describeMarkedPoint } from '../format/point-markers.js';
import type { BackupRepository } from '../format/repository.js';
import { UnreadablePoint, type PointHeader, type PointId } from '../format/point-file.js';
import { createChainError, PointLog, type LogListing } from './point-log.js';

/** A backup that was taken from the same consistent cut as a point. */
export interface PointBackup extends PointId {
  readonly name: string;
  readonly takenMs: number;
  readonly cutEndMs: number;
  readonly damage: string | undefined;
  /** True if the backup has copied a shard without an intact replica. */
  readonly isSuspect?: boolean;
  /** True for an older backup, such as a daily one, whose following points have been pruned. */
  readonly isDetached: boolean;
}

/** The listing of the log, together with the backups on which its points can be restored. */
export interface PointCatalog extends LogListing {
  /** The backups that name a point, in the order of those points. */
  readonly backups: readonly PointBackup[];
}

/** A point with neither `base` nor `damage` is intact, but has no complete backup to build on. */
export interface SurveyedPoint {
  readonly number: number;
  /** The header is undefined if it cannot be read. */
  readonly header: PointHeader | undefined;
  /** The newest backup on which the point can be restored. */
  readonly base: PointBackup | undefined;
  /** The damage that prevents a restore. It may be in an earlier point, or in a backup. */
  readonly damage: string | undefined;
  /** True if a replica that was later found damaged may have supplied the point's records. */
  readonly isSuspect: boolean;
}

type Verdict = Pick<SurveyedPoint, 'base' | 'damage'>;

export async function readCatalog(repository: BackupRepository): Promise<PointCatalog> {
  const found: Omit<PointBackup, 'isDetached'>[] = [];
  let latest: string | undefined;
  for await (const backup of repository.readBackups()) {
    if (backup.kind === 'unreadable') continue;
    const { name, fileDamage: damage } = backup;
    latest ??= name;
    const { point, takenMs, cutEndMs = takenMs, damagedShards } = backup.manifest;
    const suspicion = damagedShards && { isSuspect: true };
    if (point !== undefined)
      found.push({
        name,
        damage,
        takenMs,
        cutEndMs,
        number: point.number,
        hash: point.sha256,
        ...suspicion,
      });
  }
  // The log is listed last, so that it has the points of all these backups.
  const listing = await new PointLog(repository.store).list();
  const [oldest = Infinity] = listing.numbers;
  // Pruning never removes the points after the latest backup, so their absence is damage.
  const backups = found.map((each) => ({
    ...each,
    isDetached: each.name !== latest && each.number + 1 < oldest,
  }));
  return { ...listing, backups: backups.sort((a, b) => a.number - b.number) };
}

/**
 * Returns the points in ascending order. `from` skips the earlier ones, and should be the point of a
 * backup. Of several missing points in a row, only the first is returned.
 */
export async function surveyPoints(
  repository: BackupRepository,
  options: { readonly from?: number | undefined; readonly catalog?: PointCatalog } = {},
): Promise<readonly SurveyedPoint[]> {
  const catalog = options.catalog ?? (await readCatalog(repository));
  const { markedPoints } = await repository.list();
  const backups = groupBy(catalog.backups, ({ number }) => number);
  const log = new PointLog(repository.store);
  const { headers, lacksPacks } = await readListedPoints(log, catalog, options.from);
  const findDamage = (header: PointHeader): string | undefined =>
    lacksPacks(header)
      ? `a data file of point ${header.number} is missing or incomplete`
      : describeMarkedPoint(markedPoints, header.number);
  const points: SurveyedPoint[] = [];
  for (const found of headers) {
    const [header, byChain] =
      found instanceof UnreadablePoint
        ? [undefined, { base: undefined, damage: found.problem }]
        : [found, judgeByChain(points.at(-1), found, findDamage(found))];
    const verdict = judgeByBackups(backups.get(found.number) ?? [], header, byChain);
    points.push({ number: found.number, header, ...verdict, isSuspect: false });
  }
  return markSuspects(points);
}

interface ListedPoints {
  readonly headers: readonly (PointHeader | UnreadablePoint)[];
  readonly lacksPacks: (header: PointHeader) => boolean;
}

/**
 * Reads the headers of a catalog's points, and confirms any missing file with a second listing. A listing
 * is not atomic, so it can include a new point without its packs, or an old point that is being pruned.
 */
async function readListedPoints(
  log: PointLog,
  catalog: PointCatalog,
  from: number | undefined,
): Promise<ListedPoints> {
  const headers: (PointHeader | UnreadablePoint)[] = [];
  for await (const found of log.readHeaders(listExpectedNumbers(catalog, from)))
    headers.push(found);
  const lacksPacks = createPackCheck(catalog);
  if (!headers.some((found) => found instanceof UnreadablePoint || lacksPacks(found)))
    return { headers, lacksPacks };
  const listing = await log.list();
  const [oldest = 0] = listing.numbers;
  const wasPruned = oldest > (catalog.numbers[0] ?? 0);
  return {
    headers: wasPruned ? headers.filter(({ number }) => number >= oldest) : headers,
    lacksPacks: createPackCheck(listing),
  };
}

function createPackCheck(listing: LogListing): ListedPoints['lacksPacks'] {
  const packs = groupBy(listing.packs, ({ number }) => number);
  return ({ number, packBytes }) =>
    sumBy(packs.get(number) ?? [], ({ bytes }) => bytes) < packBytes;
}

/** Lists the points that have a file or a backup, and the first point of each gap between them. */
function listExpectedNumbers({ numbers, backups }: PointCatalog, from?: number): readonly number[] {
  const [oldest] = numbers;
  if (oldest === undefined) return [];
  const first =
    from ?? Math.min(oldest, backups.find((each) => !each.isDetached)?.number ?? oldest);
  const known = [...numbers, ...backups.map(({ number }) => number)].filter((n) => n >= first);
  return [...new Set(known.flatMap((n) => [n, n + 1]))].sort((a, b) => a - b).slice(0, -1);
}

function judgeByChain(
  previous: SurveyedPoint | undefined,
  { number, previousHash }: PointHeader,
  damage: string | undefined,
): Verdict {
  // The oldest point has nothing to apply its changes to, so pruning may have removed its packs.
  if (previous === undefined) return { base: undefined, damage: undefined };
  if (damage !== undefined || previousHash === undefined) return { base: undefined, damage };
  if (previous.damage !== undefined || previousHash === (previous.header ?? previous.base)?.hash)
    return { base: previous.base, damage: previous.damage };
  return { base: undefined, damage: createChainError(number).problem };
}

/** Takes a point's own backup into account, which makes the point restorable even if the hash chain is broken. */
function judgeByBackups(
  backups: readonly PointBackup[],
  header: PointHeader | undefined,
  byChain: Verdict,
): Verdict {
  const own = backups.filter(({ hash }) => header === undefined || hash === header.hash);
  const base = own.find(({ damage }) => damage === undefined);
  if (base !== undefined) return { base, damage: undefined };
  const [backup] = backups;
  if (backup === undefined || byChain.base !== undefined) return byChain;
  const problem = backup.damage ?? `it belongs to another point with the number ${backup.number}`;
  return { base: undefined, damage: `backup ${backup.name} is unusable (${problem})` };
}

function markSuspects(points: readonly SurveyedPoint[]): readonly SurveyedPoint[] {
  let sinceMs = Infinity;
  const marked = points.toReversed().map((point) => {
    const isSuspect =
      point.base?.isSuspect === true || ((point.header ?? point.base)?.cutEndMs ?? 0) >= sinceMs;
    sinceMs = Math.min(sinceMs, point.header?.suspectSinceMs ?? Infinity);
    return { ...point, isSuspect };
  });
  return marked.reverse();
}

/** Returns the first and the last point of each unbroken sequence of restorable points. */
export function listRestorableRanges(
  points: readonly SurveyedPoint[],
): readonly { readonly first: SurveyedPoint; readonly last: SurveyedPoint }[] {
  const ranges: { first: SurveyedPoint; last: SurveyedPoint }[] = [];
  for (const point of points.filter(({ base }) => base !== undefined)) {
    const range = ranges.at(-1);
    if (range?.last.number === point.number - 1) range.last = point;
    else ranges.push({ first: point, last: point });
  }
  return ranges;
}
