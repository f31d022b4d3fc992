/** Opens the backup or the restore point that `restore`, `cat` and `redis export` read. */
import {
  adviseOnDamage,
  PointChooser,
  type Choice,
  type RestorablePoint,
} from '../../backup/points/choose-point.js';
import {
  materializePoint,
  parsePointName,
  type ReadableState,
} from '../../backup/points/materialize.js';
import { UnreadablePoint } from '../../backup/format/point-file.js';
import { PointLog } from '../../backup/points/point-log.js';
import { withScratch } from '../../backup/points/scratch.js';
import { readCatalog } from '../../backup/points/survey.js';
import type { BackupRepository } from '../../backup/format/repository.js';
import { parseInteger } from '../options.js';
import { Unhealthy, UsageError } from '../output.js';
import { chooseBackup, reportGap } from './choose-backup.js';
import { parseTime } from './parse-time.js';

export interface StateFlags {
  /** An ISO 8601 time. */
  readonly at?: string | undefined;
  /** The number of a restore point. */
  readonly point?: string | undefined;
}

/** A request without `name`, `at` and `point` asks for the newest restorable state. */
export interface StateRequest extends StateFlags {
  /** The name of a backup. */
  readonly name?: string | undefined;
  /** Returns the manifest id from which the target cluster was created, if any. It is called if no option selects a state. */
  readonly findBegunRestore?: () => Promise<string | undefined>;
}

export interface ChosenState extends ReadableState {
  /** The number of the point, if one was chosen. */
  readonly point?: number;
  /** With `at`, the state lacks the writes of this many milliseconds before that time. */
  readonly gapMs?: number;
}

/** Calls `use` with the requested state, which can be read until that call ends. */
export async function withChosenState<T>(
  repository: BackupRepository,
  request: StateRequest,
  use: (state: ChosenState) => Promise<T>,
): Promise<T> {
  const { name, at, point } = request;
  if (point !== undefined && (name ?? at) !== undefined)
    throw new UsageError('give either --point, or --at, or the name of a backup');
  if (point === undefined && (name !== undefined || !(await hasPoints(repository)))) {
    const backup = await chooseBackup(repository, name, at);
    // Pruning always keeps the newest point, so an empty log means that files were lost or not copied.
    if (name === undefined && backup.manifest.point !== undefined)
      repository.warn(
        `warning: backup ${backup.manifest.id} was taken with restore points, but ${repository.store.name} has no points in log/: ` +
          'to get the writes after this backup, copy that directory too',
      );
    return use({ repository, ...backup });
  }
  const choice = await choose(repository, request).catch(explainDamage);
  if (choice.kind === 'point') return withPoint(repository, choice.point, at, use);
  const { manifest } = choice;
  return use({
    repository,
    manifest,
    ...reportGap(repository, `backup ${manifest.id}`, manifest, at),
  });
}

async function hasPoints({ store }: BackupRepository): Promise<boolean> {
  return (await new PointLog(store).list()).numbers.length > 0;
}

async function choose(repository: BackupRepository, request: StateRequest): Promise<Choice> {
  const chooser = new PointChooser(repository, await readCatalog(repository));
  if (request.at !== undefined) return chooser.chooseByTime(parseTime(request.at));
  if (request.point !== undefined) {
    const number = parseInteger('--point', request.point, 1, Number.MAX_SAFE_INTEGER);
    return { kind: 'point', point: await chooser.chooseByNumber(number) };
  }
  // A repeated restore continues with the state that it began with, although newer points exist (D696).
  const begun = await request.findBegunRestore?.();
  if (begun !== undefined)
    repository.warn(`the cluster was created from ${begun}, so that restore continues`);
  const number = parsePointName(begun ?? '');
  if (number !== undefined) return { kind: 'point', point: await chooser.chooseByNumber(number) };
  const point = begun === undefined ? await chooser.chooseNewest() : undefined;
  if (point !== undefined) return { kind: 'point', point };
  return { kind: 'backup', ...(await chooseBackup(repository, begun, undefined)) };
}

async function withPoint<T>(
  repository: BackupRepository,
  { number, header, base, isSuspect }: RestorablePoint,
  at: string | undefined,
  use: (state: ChosenState) => Promise<T>,
): Promise<T> {
  const backup = await repository.readListedManifest(base.name);
  const subject = `point ${number} of ${new Date((header ?? base).cutEndMs).toISOString()}`;
  const gap = reportGap(repository, subject, header ?? backup, at);
  if (isSuspect)
    repository.warn(
      `warning: point ${number} may hold wrong records from a replica that was later found damaged`,
    );
  return withScratch(async (scratch) => {
    const state = await materializePoint(repository, backup, number, scratch).catch(explainDamage);
    return use({ ...state, point: number, ...gap });
  });
}

/** Adds the remedy to an UnreadablePoint. Points are read in order, so the one before it is intact. */
function explainDamage(cause: unknown): never {
  if (!(cause instanceof UnreadablePoint)) throw cause;
  throw new Unhealthy(`${cause.message}: ${adviseOnDamage(cause.number - 1)}`, { cause });
}
