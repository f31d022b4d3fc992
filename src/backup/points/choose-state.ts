/** The one way in which `restore`, `cat`, `verify`, `redis export` and `standby promote` choose a backup or a restore point. */
import { formatDuration } from '../../overview/format.js';
import { Unhealthy, UsageError } from '../../runtime/command-errors.js';
import type { Manifest } from '../format/manifest.js';
import { UnreadablePoint } from '../format/point-file.js';
import type { BackupRepository } from '../format/repository.js';
import { adviseOnDamage, PointChooser, type Choice } from './choose-point.js';
import { findBackupBefore } from './point-in-time.js';
import { PointLog } from './point-log.js';
import { readCatalog, type PointBackup } from './survey.js';

/** A time in Unix milliseconds, and as the operator has written it. */
export interface GivenTime {
  readonly ms: number;
  readonly text: string;
}

/** A request without any of these fields asks for the newest restorable state. */
export interface StateRequest {
  /** The name of a backup. */
  readonly name?: string | undefined;
  readonly at?: GivenTime | undefined;
  readonly point?: number | undefined;
}

/**
 * Chooses a state, and prints only warnings. `ownBase` is a point whose data the caller already has,
 * so that later points can build on it as on a backup.
 */
export async function chooseState(
  repository: BackupRepository,
  request: StateRequest,
  ownBase?: PointBackup,
): Promise<Choice> {
  const { name, at, point } = request;
  if (point !== undefined && (name ?? at) !== undefined)
    throw new UsageError('give either --point, or --at, or the name of a backup');
  if (name !== undefined && at !== undefined)
    throw new UsageError('give either the name of a backup or --at');
  if (name !== undefined) return { kind: 'backup', manifest: await chooseByName(repository, name) };
  if (point === undefined && (await new PointLog(repository.store).list()).numbers.length === 0)
    return { kind: 'backup', manifest: await chooseWithoutPoints(repository, at) };
  const chooser = new PointChooser(repository, await readCatalog(repository), ownBase);
  return chooseAmongPoints(repository, chooser, request).catch(explainDamage);
}

async function chooseAmongPoints(
  repository: BackupRepository,
  chooser: PointChooser,
  { at, point }: StateRequest,
): Promise<Choice> {
  if (at !== undefined) return chooser.chooseByTime(at.ms);
  const found = await (point === undefined
    ? chooser.chooseNewest()
    : chooser.chooseByNumber(point));
  if (found !== undefined) return { kind: 'point', point: found };
  return { kind: 'backup', manifest: await chooseByName(repository, 'latest') };
}

async function chooseWithoutPoints(
  repository: BackupRepository,
  at: GivenTime | undefined,
): Promise<Manifest> {
  const manifest = await (at === undefined
    ? chooseByName(repository, 'latest')
    : findBackupBefore(repository, at.ms));
  // Pruning always keeps the newest point, so an empty log means that files were lost or not copied.
  if (manifest.point !== undefined)
    repository.warn(
      `warning: backup ${manifest.id} was taken with restore points, but ${repository.store.name} has no points in log/: ` +
        'to get the writes after this backup, copy that directory too',
    );
  return manifest;
}

/**
 * Returns the named or the latest backup. A damaged one is accepted only by its name, which lets a
 * user recover its intact keys. There is no fallback to an older backup, which would silently lose
 * writes.
 */
async function chooseByName(repository: BackupRepository, name: string): Promise<Manifest> {
  const { manifest, damage, fileDamage } = await repository.find(name);
  if (damage === undefined) return manifest;
  if (name !== 'latest') {
    repository.warn(`warning: backup ${name} is damaged: ${damage}`);
    return manifest;
  }
  const { lastGood } = await repository.assessBackups();
  const other = lastGood === undefined ? '' : `, or name the last good backup, ${lastGood.id}`;
  const remedy =
    fileDamage === undefined
      ? 'name it to use it anyway'
      : 'replace that file from a copy and run quorate backup verify';
  throw new Unhealthy(
    `the latest backup, ${manifest.id}, is damaged, because ${damage}: ${remedy}${other}`,
  );
}

/** Prints which backup or point is used. With `at`, also prints and returns how long before that time its writes end. */
export function reportChoice(
  { warn }: Pick<BackupRepository, 'warn'>,
  choice: Choice,
  at: GivenTime | undefined,
): { readonly gapMs?: number } {
  const { subject, takenMs } = summarizeChoice(choice);
  const gap = at && { gapMs: at.ms - takenMs };
  const lack =
    gap && `, which lacks the writes of the ${formatDuration(gap.gapMs)} before ${at.text}`;
  warn(`using ${subject}${lack ?? ''}`);
  if (choice.kind === 'point' && choice.point.isSuspect)
    warn(
      `warning: point ${choice.point.number} may hold wrong records from a replica that was later found damaged`,
    );
  return gap ?? {};
}

function summarizeChoice(choice: Choice): { readonly subject: string; readonly takenMs: number } {
  if (choice.kind === 'backup')
    return { subject: `backup ${choice.manifest.id}`, takenMs: choice.manifest.takenMs };
  const { number, header, base } = choice.point;
  const { takenMs, cutEndMs } = header ?? base;
  return { subject: `point ${number} of ${new Date(cutEndMs).toISOString()}`, takenMs };
}

/** Adds the remedy to an UnreadablePoint. Points are read in order, so the one before it is intact. */
export function explainDamage(cause: unknown): never {
  if (!(cause instanceof UnreadablePoint)) throw cause;
  throw new Unhealthy(`${cause.message}: ${adviseOnDamage(cause.number - 1)}`, { cause });
}
