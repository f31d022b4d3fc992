/**
 * Takes one restore point: reads the end of the log, takes a cut, copies the changes, and commits.
 *
 * Invariant: a point's cut begins after the previous point was stored, even if another process has
 * stored it. A cut whose number is taken is therefore discarded, and never renumbered.
 */
import { Unhealthy, UsageError } from '../../runtime/command-errors.js';
import type { Configuration } from '../format/configuration.js';
import {
  takeClusterSnapshot,
  TransientCutFailure,
  type ClusterAccess,
  type ClusterCut,
} from '../cut/cut.js';
import type { Point } from '../format/point-file.js';
import { buildPoint, type PointCut } from '../points/point-state.js';
import { noRuns } from '../points/sorted-runs.js';
import type { BackupRepository } from '../format/repository.js';
import { requireOwnRepository, type WriteOptions } from '../writing/write-backup.js';
import type { LogTail } from './log-tail.js';
import { describeSlots, type Confirmation } from './point-checksums.js';
import { toShardPosition } from './point-plan.js';
import { RecordCopier, type PointRecords } from './point-records.js';

/** One in this many points lists all slots, which bounds the points that a starting process must read. */
const pointsPerCheckpointMax = 360;

/** The calls to the cluster that restore points need. */
export interface PointCluster {
  readonly access: ClusterAccess;
  fetchConfiguration(): Promise<Configuration | undefined>;
}

export interface PointContext {
  readonly cluster: PointCluster;
  readonly repository: BackupRepository;
  readonly tail: LogTail;
  readonly intervalMs: number;
  /**
   * What the newest backup has found out about the shards' checksums. It is undefined until a backup has been
   * taken with a restore point.
   */
  readonly confirmation: Confirmation | undefined;
  readonly signal: AbortSignal;
  readonly warn: (line: string) => void;
}

/** The log cannot continue, and the next backup must restart it. */
interface RestartNeeded {
  readonly kind: 'restartNeeded';
  readonly reason: string;
}

/** A point is 'overtaken' if another process has stored a point with its number first. */
export type PointOutcome = { readonly kind: 'stored' | 'overtaken' } | RestartNeeded;

/** The open cut of a stored point, and the options for the backup of that cut. */
export interface BackupPoint {
  readonly cut: ClusterCut;
  readonly options: Pick<WriteOptions, 'point' | 'configuration' | 'since'>;
}

/** Makes one attempt at a point, in which no shard pauses its writes for longer than `barrierMs`. */
export async function takePoint(context: PointContext, barrierMs: number): Promise<PointOutcome> {
  const { cluster, repository, tail } = context;
  await tail.refresh(repository);
  const limits = { attemptsMax: 1, view: { barrierMs, forPoint: true } };
  const cut = await takeClusterSnapshot(cluster.access, false, limits);
  try {
    const description = await describeCut(context, cut);
    const changes = await copyChanges(context, cut);
    if (changes.kind === 'restartNeeded') return changes;
    const point = await appendPoint(context, description, changes);
    return { kind: point === undefined ? 'overtaken' : 'stored' };
  } finally {
    await cut.close();
  }
}

/**
 * Takes the point whose cut a backup will copy. Only such a point restarts the log, because nothing
 * after a restart is restorable without a backup. The caller must close the cut.
 */
export async function takeBackupPoint(
  context: PointContext,
  { arePointsFailing = false } = {},
): Promise<BackupPoint> {
  const { cluster, repository, tail } = context;
  await tail.refresh(repository);
  const cut = await takeClusterSnapshot(cluster.access);
  try {
    const description = { ...(await describeCut(context, cut)), isCheckpoint: true };
    if (tail.state === undefined) await requireOwnRepository(repository, cut);
    const changes = await copyChanges(context, cut).catch((error: unknown): RestartNeeded => {
      if (!arePointsFailing || !(error instanceof Unhealthy)) throw error;
      // Every later point would need the same changes, which the nodes keep failing to deliver.
      return { kind: 'restartNeeded', reason: error.message };
    });
    const point = await appendPoint(context, description, changes);
    if (point === undefined)
      throw new TransientCutFailure(`another process has stored point ${description.number} first`);
    const options = {
      point: { number: point.number, sha256: point.hash },
      configuration: description.configuration,
      // The backup must be a full one after a replica was damaged, because the previous one may hold wrong records.
      ...(point.suspectSinceMs !== undefined && { since: undefined }),
    };
    return { cut, options };
  } catch (error) {
    await cut.close();
    throw error;
  }
}

type Changes = ({ readonly kind: 'copied' } & PointRecords) | RestartNeeded;

async function copyChanges(
  { cluster, repository, tail, signal, warn }: PointContext,
  cut: ClusterCut,
): Promise<Changes> {
  const restart = (reason: string): Changes => ({ kind: 'restartNeeded', reason });
  if (tail.state === undefined) return restart('the last point cannot be read');
  if (hasNewDamage(tail.state.point, cut)) return restart('a replica was damaged');
  const source = { access: cluster.access, cut, signal, warn };
  const records = await new RecordCopier(repository, tail.state, source).run();
  if (records === undefined) return restart('the key journals lack too many changes');
  return { kind: 'copied', ...records };
}

/**
 * Returns true if a check has found or repaired a damaged replica since the previous point. No journal
 * lists the records that a repair corrects, so the log must then restart with a full backup.
 */
function hasNewDamage(previous: Point, { checks }: ClusterCut): boolean {
  return (checks?.lastDamageMs ?? 0) > (previous.lastDamageMs ?? 0);
}

function appendPoint(
  { repository, tail }: PointContext,
  description: PointCut,
  changes: Changes,
): Promise<Point | undefined> {
  const draft =
    changes.kind === 'copied'
      ? buildPoint(tail.state, { ...description, copiedSlots: changes.copiedSlots }, changes.runs)
      : buildPoint(undefined, description, noRuns);
  return tail.append(repository, draft);
}

/** Describes a cut as the next point. Rejects with UsageError if the log belongs to another cluster. */
async function describeCut(
  { cluster, repository, tail, intervalMs, confirmation }: PointContext,
  cut: ClusterCut,
): Promise<PointCut> {
  const { clusterId, identity = clusterId, takenMs, cutEndMs, checks } = cut;
  const previous = tail.state?.point;
  if (previous !== undefined && previous.identity !== identity)
    throw new UsageError(
      `${repository.store.name} has restore points of cluster '${previous.identity}', and this is cluster ` +
        `'${identity}': use a separate directory for each cluster, also for a restored one`,
    );
  const configuration = await cluster.fetchConfiguration();
  const previousCheckMs = previous?.checkedMs ?? 0;
  return {
    number: tail.nextNumber,
    clusterId,
    identity,
    takenMs,
    cutEndMs,
    intervalMs,
    lastDamageMs: Math.max(checks?.lastDamageMs ?? 0, previous?.lastDamageMs ?? 0),
    checkedMs: checks?.checkedMs ?? previousCheckMs,
    ...(previous !== undefined &&
      hasNewDamage(previous, cut) && { suspectSinceMs: previousCheckMs }),
    ...(configuration !== undefined && { configuration }),
    isCheckpoint: tail.nextNumber - (previous?.checkpoint ?? 0) >= pointsPerCheckpointMax,
    shards: cut.snapshots.map(toShardPosition),
    slots: describeSlots(cut, tail.state, confirmation),
    copiedSlots: [],
  };
}
