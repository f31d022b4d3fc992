/** Chooses the point of a promotion from the operator's options, and reads what the promotion needs of it. */
import type { StandbyInfo, StandbyTarget } from '../../../proto/messages.js';
import { sumBy } from '../../runtime/collections.js';
import { Unhealthy, UsageError } from '../../runtime/command-errors.js';
import { messageOf } from '../../runtime/errors.js';
import { pollUntil } from '../../runtime/retry.js';
import { countUp, createChainError } from '../points/point-log.js';
import { UnreadablePoint } from '../format/point-file.js';
import { rejectPassedGoal, type Goal, type PointDetails } from './promotion.js';
import type { StandbySource } from './source.js';

const pollIntervalMs = 200;
/** A planned promotion waits for its points for this many intervals, plus `plannedWaitMs`. */
const plannedWaitIntervals = 6;
const plannedWaitMs = 120_000;

/** The options of `quorate standby promote`. */
export interface PromotionRequest {
  readonly planned?: boolean;
  readonly force?: boolean;
  readonly point?: number | undefined;
  readonly atMs?: number | undefined;
  readonly dataOnly?: boolean;
}

/** Checks the request against the location and the standby, and changes neither. */
export async function chooseGoal(
  source: StandbySource,
  record: StandbyInfo,
  { planned = false, force = false, dataOnly = false, point, atMs }: PromotionRequest,
): Promise<Goal> {
  const goal = {
    point: point ?? Infinity,
    timeMs: atMs ?? Infinity,
    isExact: (point ?? atMs) !== undefined,
  };
  rejectPassedGoal(record, goal);
  const isApplied = point !== undefined && point === record.applied?.point;
  if (record.state !== 'following') return goal;
  if (isApplied && force) {
    // If the location is unreachable, `readPointDetails` reports that together with the remedy.
    const listing = dataOnly ? undefined : await source.listBackups().catch(() => undefined);
    return { ...goal, acceptsApplied: listing === undefined };
  }
  const newest = await source.requireSameCluster();
  if (point !== undefined && point > newest && !isApplied)
    throw new UsageError(
      `point ${point} does not exist: the standby can be promoted at points ${record.applied?.point ?? 1} to ${newest}`,
    );
  const intervalMs = source.intervalMs || record.intervalMs;
  if (!planned && !force) await rejectLiveSource(source, newest, intervalMs);
  const last = planned ? await waitForFinalPoint(source, newest, intervalMs) : newest;
  // The numbers of a lost or replaced log cannot limit the promotion, because the standby would
  // seem to have passed them, and would ignore all newer data.
  const isLogReplaced = newest < (record.applied?.point ?? 1);
  return goal.isExact || isLogReplaced ? goal : { ...goal, point: last };
}

/**
 * Returns the number of a point that has every write acknowledged before this command began. That is
 * the second new point, because the cut of the first may have begun earlier (D737).
 */
async function waitForFinalPoint(
  source: StandbySource,
  newest: number,
  intervalMs: number,
): Promise<number> {
  const final = newest + 2;
  source.repository.warn(`waiting for point ${final}, which has all writes until now`);
  if (await waitForPoint(source, final, plannedWaitIntervals * intervalMs + plannedWaitMs))
    return final;
  throw new Unhealthy(
    `point ${final} has not arrived: keep the source and quorate backup run running for a planned promotion, or omit --planned`,
  );
}

async function rejectLiveSource(
  source: StandbySource,
  newest: number,
  intervalMs: number,
): Promise<void> {
  source.repository.warn(`watching for new points for ${(2 * intervalMs) / 1000} s`);
  if (await waitForPoint(source, newest + 1, 2 * intervalMs))
    throw new UsageError(
      'new points still arrive, so the source cluster is running, and a promotion does not stop it: ' +
        'stop its writers and use --planned, or use --force to accept the loss of its later writes',
    );
}

async function waitForPoint(
  { log, repository }: StandbySource,
  number: number,
  timeoutMs: number,
): Promise<boolean> {
  const polling = { intervalMs: pollIntervalMs, timeoutMs };
  return (await pollUntil(repository.clock, polling, () => log.has(number))) === true;
}

/**
 * Reads the log time, the key count and the configuration of an applied point. With `dataOnly`, a failure is only a
 * warning, so that a standby can be promoted even if the location is lost.
 */
export async function readPointDetails(
  source: StandbySource,
  target: StandbyTarget,
  { dataOnly = false }: PromotionRequest,
): Promise<PointDetails> {
  try {
    await warnIfSuspect(source, target);
    return await (target.backup === ''
      ? readFromPoint(source, target)
      : readFromBackup(source, target));
  } catch (error) {
    if (!dataOnly)
      throw new Unhealthy(
        `${messageOf(error)}: repeat the command, or add --data-only to promote without the source's settings and users`,
        { cause: error },
      );
    source.repository.warn(`warning: ${messageOf(error)}`);
    return { logTimeMs: target.takenMs, configuration: undefined };
  }
}

async function readFromPoint({ log }: StandbySource, target: StandbyTarget): Promise<PointDetails> {
  const { hash, keys, shards, configuration, configurationPoint } = await log.read(target.point);
  if (hash !== target.hash) throw createChainError(target.point);
  return {
    keys,
    logTimeMs: findLatestLogTime(shards),
    configuration: configuration ?? (await log.read(configurationPoint)).configuration,
  };
}

async function readFromBackup(
  { repository }: StandbySource,
  { backup }: StandbyTarget,
): Promise<PointDetails> {
  const { slots, configuration } = await repository.readListedManifest(backup);
  const keys = sumBy(slots, (slot) => slot.keys);
  return { keys, logTimeMs: findLatestLogTime(slots), configuration };
}

function findLatestLogTime(items: readonly { readonly logTimeMs: number }[]): number {
  return items.reduce((latest, { logTimeMs }) => Math.max(latest, logTimeMs), 0);
}

/** Warns if a later point says that a damaged replica of the source may have supplied this one. */
async function warnIfSuspect(
  { log, repository }: StandbySource,
  { point, takenMs }: StandbyTarget,
): Promise<void> {
  if (!(await log.has(point + 1))) return;
  for await (const header of log.readHeaders(countUp(point + 1, Infinity))) {
    if (header instanceof UnreadablePoint) return;
    if ((header.suspectSinceMs ?? Infinity) > takenMs) continue;
    repository.warn(
      `warning: point ${point} is suspect, because a replica of the source was found damaged before point ${header.number}`,
    );
    return;
  }
}
