/** Turns the options of `quorate standby promote` into its goal, and refuses those that are likely slips. It does not change the standby. */
import type { StandbyTarget } from '../../../proto/messages.js';
import { formatDuration } from '../../overview/format.js';
import { Unhealthy, UsageError } from '../../runtime/command-errors.js';
import { asError } from '../../runtime/errors.js';
import { pollUntil } from '../../runtime/retry.js';
import type { Choice } from '../points/choose-point.js';
import { chooseState, type GivenTime, type StateRequest } from '../points/choose-state.js';
import type { ExpiryFlags } from '../restoring/log-times.js';
import { waitForFinalPoint, type PlannedMove } from './planned.js';
import { OtherCluster, type StandbySource } from './source.js';
import {
  askForApplied,
  describeState,
  nameState,
  toBackupTarget,
  type StandbyRecord,
} from './targets.js';

const pollIntervalMs = 200;
/** `--at` may lie this many intervals after the newest state, or `beyondNewestMs` if that is longer. */
const beyondNewestIntervals = 6;
const beyondNewestMs = 60_000;

/** The options of `quorate standby promote`. */
export interface PromotionRequest extends Omit<StateRequest, 'name'>, ExpiryFlags {
  readonly planned?: boolean;
  readonly force?: boolean;
  readonly rewind?: boolean;
  readonly dataOnly?: boolean;
  readonly dryRun?: boolean;
}

/** The state at which a standby is to be promoted. */
export interface Goal {
  readonly state: StandbyTarget;
  /**
   * The restore point or backup that was chosen in the backup location. It is absent if the standby is
   * promoted with the data that it already has, which needs no location.
   */
  readonly choice?: Choice;
  /** The newest point of the location, if the command must make sure that no later one arrives. */
  readonly lastPoint?: number | undefined;
}

export function isExact({ at, point }: PromotionRequest): boolean {
  return (at ?? point) !== undefined;
}

/** Chooses the state at which to promote. `source` is undefined if the operator has named no backup location. */
export async function chooseGoal(
  source: StandbySource | undefined,
  record: StandbyRecord,
  request: PromotionRequest,
  move?: PlannedMove,
): Promise<Goal> {
  if (source === undefined) return { state: requireApplied(record, request) };
  const { applied, state } = record;
  const { planned = false, force = false, dryRun: isDryRun = false, point, at } = request;
  const isAppliedAsked = point !== undefined && point === applied?.point && request.rewind !== true;
  const isWatching = state === 'following' && !planned && !force;
  const newest = await openLocation(source, record, isAppliedAsked && !isWatching, planned);
  if (planned && state !== 'following' && record.isPlanned === true && applied !== undefined)
    return { state: applied };
  const lastPoint = isWatching ? newest : undefined;
  if (
    isAppliedAsked &&
    (newest === undefined || request.dataOnly === true || !(await source.holds(applied)))
  )
    return { state: applied, lastPoint };
  const ownBase = await source.findOwnBase(record);
  const choose = (repository = source.repository): Promise<Choice> =>
    chooseState(repository, { at, point }, ownBase);
  const intervalMs = source.intervalMs || record.intervalMs;
  const choice = await (planned && state === 'following'
    ? waitForFinalPoint({
        source,
        newest: newest ?? 0,
        intervalMs,
        chooseNewest: choose,
        move,
        isDryRun,
      })
    : choose());
  const goal = toTarget(source, choice);
  if (newest === 0 && point === undefined && !planned) rejectLostLog(goal, applied, request);
  if (at !== undefined) await rejectUnreachedTime(source, at, goal, intervalMs);
  return { state: goal, choice, lastPoint };
}

function requireApplied(
  { applied, state }: StandbyRecord,
  request: PromotionRequest,
): StandbyTarget {
  if (applied === undefined)
    throw new UsageError('the standby has no data yet, so its promotion needs the location');
  const { planned = false, force = false, at, point = applied.point } = request;
  if (!planned && at === undefined && point === applied.point && (force || state !== 'following'))
    return applied;
  if (planned) throw new UsageError('--planned waits for a new point: name the location');
  throw new UsageError(
    `without the location, the standby can only be promoted at ${describeState(applied)}, and nothing shows whether ` +
      'the source still runs: name the location, or use --force and no other point',
  );
}

/** Returns the number of the location's newest point, or undefined if an optional location cannot be read. */
async function openLocation(
  source: StandbySource,
  { applied }: StandbyRecord,
  isOptional: boolean,
  isPlanned: boolean,
): Promise<number | undefined> {
  try {
    return await source.requireSameCluster();
  } catch (cause) {
    if (cause instanceof OtherCluster || applied === undefined || isPlanned) throw cause;
    const error = asError(cause);
    if (isOptional) return void source.repository.warn(`warning: ${error.message}`);
    error.message += `; if the location is lost, omit it and use --force, which promotes the standby at ${describeState(applied)}`;
    throw error;
  }
}

function toTarget(source: StandbySource, choice: Choice): StandbyTarget {
  if (choice.kind === 'point') {
    const { number: point, header, base } = choice.point;
    const { hash, cutEndMs: takenMs } = header ?? base;
    return { id: 0, point, basePoint: base.number, backup: '', takenMs, hash };
  }
  const { id, identity } = choice.manifest;
  if (identity === source.identity) return toBackupTarget(choice.manifest);
  throw new UsageError(
    `backup ${id} is not known to be of the cluster that the standby follows: name a point with --point`,
  );
}

/**
 * Rejects if the location has backups but has lost its restore points. Those may have had later writes, so the
 * operator must accept their loss with `--point`.
 */
function rejectLostLog(
  goal: StandbyTarget,
  applied: StandbyTarget | undefined,
  request: PromotionRequest,
): void {
  if (goal.point === 0) return;
  const last = applied !== undefined && applied.point > goal.point ? applied : goal;
  throw new Unhealthy(
    `the location has lost its points, and the last intact one is ${describeState(last)}: to accept the loss of all ` +
      `later writes, use ${askForApplied(last, last === applied ? request : {})}`,
  );
}

/**
 * Rejects an `--at` in the future, or long after the newest state. Such a time is usually in the wrong zone,
 * and would apply the very writes that it was to exclude.
 */
async function rejectUnreachedTime(
  { repository, log }: StandbySource,
  at: GivenTime,
  goal: StandbyTarget,
  intervalMs: number,
): Promise<void> {
  const aheadMs = at.ms - repository.clock.wallMs();
  const gapMs = at.ms - goal.takenMs;
  const isFar = gapMs > Math.max(beyondNewestIntervals * intervalMs, beyondNewestMs);
  const hasLaterPoint = async (): Promise<boolean> => {
    const { numbers } = await log.list();
    const last = numbers.at(-1) ?? 0;
    return last > goal.point && (await log.readHeader(last)).cutEndMs > at.ms;
  };
  if (aheadMs <= 0 && (!isFar || (await hasLaterPoint()))) return;
  const place =
    aheadMs > 0
      ? `${formatDuration(aheadMs)} in the future`
      : `${formatDuration(gapMs)} after the newest state`;
  const option = goal.point > 0 ? `--point ${goal.point}` : 'neither --at nor --point';
  throw new UsageError(
    `${at.text} lies ${place}: check its zone. If you do want ${describeState(goal)}, use ${option}`,
  );
}

/** Rejects with UsageError if a point follows `lastPoint` within two intervals. */
export async function rejectLiveSource(
  source: StandbySource,
  { lastPoint, state }: Goal,
  { intervalMs }: StandbyRecord,
  request: PromotionRequest,
): Promise<void> {
  if (lastPoint === undefined) return;
  const { clock, warn } = source.repository;
  const timeoutMs = 2 * (source.intervalMs || intervalMs);
  warn(`watching for new points for ${timeoutMs / 1000} s`);
  const polling = { intervalMs: pollIntervalMs, timeoutMs };
  if ((await pollUntil(clock, polling, () => source.log.has(lastPoint + 1))) !== true) return;
  const remedy = isExact(request)
    ? `add --force to accept the loss of all writes after ${nameState(state)}`
    : 'use --planned with --primary, or use --force to accept the loss of its later writes';
  throw new UsageError(
    `new points still arrive, so the source cluster is running, and a promotion does not stop it: ${remedy}`,
  );
}
