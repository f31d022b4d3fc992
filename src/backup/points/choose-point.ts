/**
 * Chooses a restore point by its number or by a time, or chooses the newest one.
 *
 * Invariant: if the requested point cannot be restored because of damage, the choice fails and names the
 * last intact point. Falling back to that point would lose writes without the user's consent.
 */
import { shellQuote } from '../../config/shell-quote.js';
import { sumBy } from '../../runtime/collections.js';
import { Unhealthy, UsageError } from '../../runtime/command-errors.js';
import { slotCount } from '../../slots/slot.js';
import type { Manifest } from '../format/manifest.js';
import { findBackupBefore } from './point-in-time.js';
import type { BackupRepository } from '../format/repository.js';
import { ignoreUnreadable } from '../format/point-file.js';
import { PointLog } from './point-log.js';
import {
  listRestorableRanges,
  surveyPoints,
  type PointBackup,
  type PointCatalog,
  type SurveyedPoint,
} from './survey.js';

export type RestorablePoint = SurveyedPoint & { readonly base: PointBackup };

export type Choice =
  | { readonly kind: 'point'; readonly point: RestorablePoint }
  | { readonly kind: 'backup'; readonly manifest: Manifest };

export class PointChooser {
  private readonly repository: BackupRepository;
  private readonly catalog: PointCatalog;
  /** The undamaged backups that name a point, in the order of those points. */
  private readonly bases: readonly PointBackup[];
  private readonly ownBase: PointBackup | undefined;

  /** `ownBase` is a point whose data the caller already has. */
  constructor(repository: BackupRepository, catalog: PointCatalog, ownBase?: PointBackup) {
    const backups = [...catalog.backups, ...(ownBase === undefined ? [] : [ownBase])];
    backups.sort((a, b) => a.number - b.number);
    this.repository = repository;
    this.catalog = { ...catalog, backups };
    this.bases = backups.filter(({ damage }) => damage === undefined);
    this.ownBase = ownBase;
  }

  async chooseByNumber(number: number): Promise<RestorablePoint> {
    const base = this.bases.findLast((each) => each.number <= number);
    const lacksLog = base?.isDetached === true || this.catalog.numbers.length === 0;
    if (lacksLog && base?.number === number)
      return { number, header: undefined, base, damage: undefined, isSuspect: false };
    const points = await this.survey(base);
    const earlier = points.filter((each) => each.number <= number);
    if (earlier.length === 0 || number > (points.at(-1)?.number ?? 0))
      throw new UsageError(
        `${this.repository.store.name} has no point ${number}: ${await this.describeRanges()}`,
      );
    if (earlier.slice(-1).some(lacksBackup))
      throw new UsageError(
        `point ${number} has no complete backup to build on: ${await this.describeRanges()}`,
      );
    return requireLastRestorable(earlier, number);
  }

  /** Returns the newest point, or undefined if the latest backup is newer. */
  async chooseNewest(): Promise<RestorablePoint | undefined> {
    const { manifest } = await this.repository.find();
    return this.chooseLast(await this.survey(this.bases.at(-1)), manifest);
  }

  /**
   * Walks forward from the newest backup before `timeMs`, and stops before the first point with a later
   * time. A point after that one is never chosen, even if a clock that was set back has dated it earlier.
   */
  async chooseByTime(timeMs: number): Promise<Choice> {
    const manifest = await findBackupBefore(this.repository, timeMs).catch(
      async (cause: unknown) => {
        if (!(cause instanceof UsageError)) throw cause;
        throw new UsageError(`${cause.message}; ${await this.describeRanges()}`, { cause });
      },
    );
    const candidates = this.bases
      .filter(({ cutEndMs }) => cutEndMs <= timeMs)
      .sort((a, b) => a.cutEndMs - b.cutEndMs);
    // The search starts at a backup if it can. Starting at `ownBase` would miss a clock that was set back
    // earlier.
    const stored = candidates.findLast((each) => each !== this.ownBase);
    const base = stored?.isDetached === true ? candidates.at(-1) : stored;
    if (base === undefined || base.isDetached) return { kind: 'backup', manifest };
    const points = await this.survey(base);
    const firstLater = points.find((point) => (findTimeMs(point) ?? 0) > timeMs);
    const earlier = points.filter(({ number }) => number < (firstLater?.number ?? Infinity));
    const backdated = points
      .slice(earlier.length)
      .find((point) => (findTimeMs(point) ?? Infinity) <= timeMs);
    if (backdated !== undefined)
      this.repository.warn(
        `warning: a clock was set back before point ${backdated.number}, so the time is ambiguous: to use a ` +
          'later point, name it with --point',
      );
    const point = await this.chooseLast(earlier, manifest);
    return point === undefined ? { kind: 'backup', manifest } : { kind: 'point', point };
  }

  /** Returns the last of `points` that has a backup to build on, unless `backup` is newer. */
  private async chooseLast(
    points: readonly SurveyedPoint[],
    backup: Manifest,
  ): Promise<RestorablePoint | undefined> {
    const end = points.findLastIndex((point) => !lacksBackup(point)) + 1;
    const [last, next] = [points[end - 1], points[end]];
    if (next !== undefined && (points.at(-1)?.header?.takenMs ?? 0) > backup.takenMs)
      this.repository.warn(
        `warning: the points from ${next.number} on cannot be restored, because they have no complete backup to build on`,
      );
    if (last === undefined || (await this.isBackupNewer(backup, last))) return undefined;
    return requireLastRestorable(points.slice(0, end), last.number);
  }

  /**
   * A backup from `backup create` has no point, and may have been dated by another machine's clock. So this
   * method compares the slots' change numbers, which every write raises. It compares the times only if
   * those numbers are equal or unreadable.
   */
  private async isBackupNewer(
    backup: Manifest,
    { number, header, base }: SurveyedPoint,
  ): Promise<boolean> {
    if (backup.point !== undefined) return backup.point.number > number;
    const isLater = backup.takenMs > (header?.takenMs ?? base?.cutEndMs ?? Infinity);
    const lead = await this.countChangesAhead(backup, number).catch(ignoreUnreadable);
    return lead === undefined || lead === 0 ? isLater : lead > 0;
  }

  /** Returns by how much the change numbers of `backup` exceed those of point `number`, in total. */
  private async countChangesAhead(backup: Manifest, number: number): Promise<number> {
    const { slots } = await new PointLog(this.repository.store).readState(number);
    // Pins are left out, because removing a pin would lower the sum.
    // The slots are subtracted one by one, because each sum alone can exceed 2^53.
    const hashSlots = backup.slots.filter(({ slot }) => slot < slotCount);
    return sumBy(hashSlots, ({ slot, change }) => change - (slots.get(slot)?.change ?? 0));
  }

  private survey(base?: PointBackup): Promise<readonly SurveyedPoint[]> {
    const from = base?.isDetached === false ? base.number : undefined;
    return surveyPoints(this.repository, { catalog: this.catalog, from });
  }

  private async describeRanges(): Promise<string> {
    const location = shellQuote(this.repository.store.name);
    return this.catalog.numbers.length === 0
      ? `take points with quorate backup run ${location} --point-every 10s`
      : describeRestorableRanges(await this.survey());
  }
}

export function describeRestorableRanges(points: readonly SurveyedPoint[]): string {
  const describe = (point: SurveyedPoint): string =>
    `${point.number} (${new Date(findTimeMs(point) ?? 0).toISOString()})`;
  const ranges = listRestorableRanges(points).map(
    ({ first, last }) => `${describe(first)} to ${describe(last)}`,
  );
  return ranges.length === 0
    ? 'no point is restorable'
    : `the restorable points are ${ranges.join(', and ')}`;
}

/** Returns the end of a point's cut, which is the earliest time for which `--at` chooses the point. */
export function findTimeMs({ header, base }: SurveyedPoint): number | undefined {
  return (header ?? base)?.cutEndMs;
}

function lacksBackup({ base, damage }: SurveyedPoint): boolean {
  return base === undefined && damage === undefined;
}

function requireLastRestorable(points: readonly SurveyedPoint[], wanted: number): RestorablePoint {
  const intact = points.findLast((point): point is RestorablePoint => point.base !== undefined);
  if (intact?.number === wanted) return intact;
  const damage = points.at(-1)?.damage ?? '';
  throw new Unhealthy(
    `point ${wanted} cannot be restored, because ${damage}: ${adviseOnDamage(intact?.number)}`,
  );
}

export function adviseOnDamage(lastIntact: number | undefined): string {
  return lastIntact === undefined
    ? 'name an undamaged backup from quorate backup list'
    : `the last intact point is ${lastIntact}, and --point ${lastIntact} accepts the loss of the writes after it`;
}
