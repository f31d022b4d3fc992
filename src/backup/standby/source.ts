/**
 * Reads the backup location for a standby, and never writes to it. Polling for the next restore point
 * takes one small read. Listings cost more, so they are cached for several intervals.
 */
import type { StandbyTarget } from '../../../proto/messages.js';
import { MiB } from '../../runtime/bytes.js';
import { Unhealthy, UsageError } from '../../runtime/command-errors.js';
import type { Manifest } from '../format/manifest.js';
import { describeMarkedPoint } from '../format/point-markers.js';
import { mergeChanges } from '../points/merge-changes.js';
import {
  ignoreUnreadable,
  pointPath,
  UnreadablePoint,
  type PointHeader,
} from '../format/point-file.js';
import { countUp, createChainError, PointLog } from '../points/point-log.js';
import { withScratch } from '../points/scratch.js';
import type { BackupListing, BackupRepository } from '../format/repository.js';
import { applyPoint, type PointState } from '../points/point-state.js';
import type { PointBackup } from '../points/survey.js';
import {
  describeBackup,
  describeLonePoint,
  describePointState,
  type PointDetails,
} from './point-details.js';
import { presentBackup, presentChanges, type TargetData } from './slot-updates.js';
import type { StandbyRecord } from './targets.js';

/** A standby that is behind merges up to this many points, and applies only their net changes. */
const mergedPointsMax = 64;
/** A merge takes no further point once its files have this size, which bounds its temporary files. */
const mergedBytesMax = 128 * MiB;
/** A listing is repeated after this many intervals between points, or after `listingAgeMsMax`. */
const listingIntervals = 6;
const listingAgeMsMax = 60_000;

/** The standby must not move past this point number, nor past this time in Unix milliseconds. */
export interface Limit {
  readonly point: number;
  readonly timeMs: number;
}

export const noLimit: Limit = { point: Infinity, timeMs: Infinity };

/** A backup that was taken at a restore point, so that later points continue it. */
export type BaseBackup = Manifest & Required<Pick<Manifest, 'point'>>;

/** Thrown if the point log ends before the applied point, as it does after the location has been emptied. */
export class LogReplaced extends Unhealthy {}

/** Thrown if the location belongs to another cluster than the one that the standby follows. */
export class OtherCluster extends UsageError {}

export class StandbySource {
  readonly repository: BackupRepository;
  readonly log: PointLog;
  /** The identity of the cluster that the standby follows. */
  readonly identity: string;
  /** The time between two points according to the last one that was read, or 0 before that. */
  intervalMs = 0;
  private listing: BackupListing | undefined;
  private listedMs = -Infinity;
  /** The highest point number in the last listing of the log. */
  private newest = 0;
  /** The time at which the log was last listed, or was seen to continue. */
  private newestSeenMs = -Infinity;
  /** Maps the hash of each pack that could not be read to the backup whose copy needed it. */
  private readonly unreadablePacks = new Map<string, string>();
  /** The state at the last point whose details were read. The next ones are derived from it. */
  private lastState: PointState | undefined;

  constructor(repository: BackupRepository, identity: string) {
    this.repository = repository;
    this.log = new PointLog(repository.store);
    this.identity = identity;
  }

  /**
   * Returns the number of the newest point. Rejects with UsageError unless the location holds points
   * of the followed cluster.
   */
  async requireSameCluster(): Promise<number> {
    const { identity, clusterId } =
      (await this.listLog()) ?? (await findNewestBase(this.repository));
    // The first search for points must list the log itself, or it would not notice a replaced one.
    this.newestSeenMs = -Infinity;
    if (identity === this.identity) return this.newest;
    throw new OtherCluster(
      `${this.repository.store.name} holds another cluster ('${clusterId}', ${identity ?? ''}) than the standby follows ` +
        `(${this.identity}): check the location and --endpoints, or start nodes with empty data directories`,
    );
  }

  /** Returns a recent listing of the backups and of the markers for damaged points. */
  async listBackups(): Promise<BackupListing> {
    if (this.listing === undefined || this.isOutdated(this.listedMs)) {
      this.listing = await this.repository.list();
      this.listedMs = this.repository.clock.monotonicMs();
    }
    return this.listing;
  }

  /** Returns true if a target is a state of this location, and not only one with the same point number. */
  async holds({ point, hash, backup }: StandbyTarget): Promise<boolean> {
    if (backup !== '' && (await this.repository.list()).manifests.includes(backup)) return true;
    if (point === 0) return false;
    const read = (number: number): Promise<PointHeader | undefined> =>
      this.log.readHeader(number).catch(ignoreUnreadable);
    return ((await read(point))?.hash ?? (await read(point + 1))?.previousHash) === hash;
  }

  /** Returns the applied point as a base for later points, which then need none of the files before it. */
  async findOwnBase({
    target,
    applied,
    divergence,
  }: StandbyRecord): Promise<PointBackup | undefined> {
    const isCopying = target?.id !== applied?.id && target?.backup !== '';
    if (!applied || applied.point === 0 || isCopying || divergence !== '') return undefined;
    if (await this.findMismatch(applied)) return undefined;
    // The applied point counts only if the log still has it or its successor. A backup of that point is not
    // enough.
    if (!(await this.holds({ ...applied, backup: '' }))) return undefined;
    const { point: number, hash, takenMs } = applied;
    const name = 'of the standby';
    return { name, number, hash, takenMs, cutEndMs: takenMs, damage: undefined, isDetached: false };
  }

  /** Describes a marker which says that one of the points since the standby's last backup is wrong. */
  async findMismatch({ point, basePoint }: StandbyTarget): Promise<string | undefined> {
    for (const { kind, first, last } of (await this.listBackups()).markedPoints)
      if (kind === 'mismatched' && Math.max(first, basePoint + 1) <= Math.min(last, point))
        return `points ${first} to ${last} do not match the backup that follows them`;
    return undefined;
  }

  /** Rejects with Unhealthy if a file of the state is missing or damaged. */
  async readDetails({
    point,
    hash,
    backup,
  }: Pick<StandbyTarget, 'point' | 'hash' | 'backup'>): Promise<PointDetails> {
    const { log, repository } = this;
    if (backup !== '') return describeBackup(await repository.readListedManifest(backup));
    const state = await this.readState(point).catch(ignoreUnreadable);
    const own = state?.point ?? (await log.read(point));
    if (own.hash !== hash) throw createChainError(point);
    if (state !== undefined) return describePointState(state);
    return describeLonePoint(own, (await log.read(own.configurationPoint)).configuration);
  }

  private async readState(number: number): Promise<PointState> {
    const last = this.lastState;
    this.lastState = undefined;
    // The points since the last state may be unreadable, or the log may have restarted among them.
    const derived = last && (await this.deriveState(last, number).catch(ignoreUnreadable));
    return (this.lastState = derived ?? (await this.log.readState(number)));
  }

  /** Returns undefined unless the point follows closely after this state. */
  private async deriveState(from: PointState, number: number): Promise<PointState | undefined> {
    const distance = number - from.point.number;
    if (distance < 0 || distance > mergedPointsMax) return undefined;
    let state = from;
    for await (const point of this.log.walk(from.point, number)) state = applyPoint(state, point);
    return state;
  }

  /** Returns the newest undamaged backup within the limit, from all backups or the named ones. */
  async findBackup(limit: Limit, names?: readonly string[]): Promise<BaseBackup | undefined> {
    for await (const backup of this.repository.readBackups(names)) {
      if (backup.kind !== 'original' || backup.fileDamage !== undefined) continue;
      const { manifest } = backup;
      const { id, point, identity, packs, cutEndMs = Infinity } = manifest;
      if (point === undefined || identity !== this.identity) continue;
      if (packs.some(({ sha256 }) => id <= (this.unreadablePacks.get(sha256) ?? ''))) continue;
      if (point.number <= limit.point && cutEndMs <= limit.timeMs) return { ...manifest, point };
    }
    return undefined;
  }

  /**
   * Makes `findBackup` skip this backup, and the earlier ones that share the pack. A later backup may
   * write the pack again. The damage is only remembered, because a standby cannot write a marker.
   */
  avoidPack(sha256: string, backup: string): void {
    this.unreadablePacks.set(sha256, backup);
  }

  /**
   * Returns the headers of the points to apply next, or none if the standby is up to date. Rejects
   * with Unhealthy if the very next point cannot be applied. The result ends at any checkpoint,
   * because a backup may have been taken there, with which the standby is compared.
   */
  async findNextPoints(applied: StandbyTarget, limit: Limit): Promise<readonly PointHeader[]> {
    if (applied.point >= limit.point) return [];
    // A limit on the number names a point that exists, so all points before it must exist too.
    if (limit.point === Infinity && !(await this.hasPointAfter(applied.point))) return [];
    const headers: PointHeader[] = [];
    let bytes = 0;
    for (const number of countUp(
      applied.point + 1,
      Math.min(applied.point + mergedPointsMax, limit.point),
    ))
      try {
        const header = await this.log.readHeader(number);
        this.intervalMs = header.intervalMs;
        if (header.cutEndMs > limit.timeMs) break;
        await this.requireSuccessor(header, (headers.at(-1) ?? applied).hash);
        headers.push(header);
        bytes += header.packBytes;
        if (header.checkpoint === number || bytes >= mergedBytesMax) break;
      } catch (error) {
        // The points before an unusable one are applied first, and the next call reports it.
        if (headers.length === 0) throw error;
        break;
      }
    return headers;
  }

  /** Downloads and verifies the changes from `applied` to `target`, and then calls `use` with them. */
  withChanges<T>(
    applied: StandbyTarget,
    target: StandbyTarget,
    use: (data: TargetData) => Promise<T>,
  ): Promise<T> {
    return withScratch(async (scratch) => {
      const after = { number: applied.point, hash: applied.hash };
      const changes = await mergeChanges(this.log, after, target.point, scratch);
      if (changes.point.hash !== target.hash) throw createChainError(target.point);
      return use(presentChanges(changes));
    });
  }

  async openBackup(name: string): Promise<TargetData> {
    return presentBackup(this.repository.store, await this.repository.readListedManifest(name));
  }

  /**
   * Returns whether any later point exists. If the next one is missing, only a listing can tell whether
   * it was never taken, or has been pruned or lost.
   */
  private async hasPointAfter(number: number): Promise<boolean> {
    if (await this.log.has(number + 1)) {
      this.newestSeenMs = this.repository.clock.monotonicMs();
      return true;
    }
    if (!this.isOutdated(this.newestSeenMs)) return this.newest > number;
    await this.listLog();
    if (this.newest >= number) return this.newest > number;
    // The next call must list again, or it would take the standby to be up to date.
    this.newestSeenMs = -Infinity;
    throw new LogReplaced(
      `${this.repository.store.name} no longer has ${pointPath(number)}, nor any later point`,
    );
  }

  /** Finds the newest point, and returns its header unless that is damaged. */
  private async listLog(): Promise<PointHeader | undefined> {
    this.newest = (await this.log.list()).numbers.at(-1) ?? 0;
    this.newestSeenMs = this.repository.clock.monotonicMs();
    const { value: header } = await this.log.readHeaders([this.newest]).next();
    if (header === undefined || header instanceof UnreadablePoint) return undefined;
    this.intervalMs = header.intervalMs;
    return header;
  }

  private async requireSuccessor(
    { number, previousHash }: PointHeader,
    hash: string,
  ): Promise<void> {
    if (previousHash === undefined)
      throw new Unhealthy(`point ${number} starts the log anew, so it needs a complete backup`);
    if (previousHash !== hash) throw createChainError(number);
    const problem = describeMarkedPoint((await this.listBackups()).markedPoints, number);
    if (problem !== undefined) throw new UnreadablePoint(number, problem);
  }

  private isOutdated(sinceMs: number): boolean {
    const ageMsMax = Math.min(listingIntervals * this.intervalMs || Infinity, listingAgeMsMax);
    return this.repository.clock.monotonicMs() - sinceMs >= ageMsMax;
  }
}

/** Returns the newest backup that was taken at a restore point. Rejects with UsageError if none was. */
export async function findNewestBase(repository: BackupRepository): Promise<Manifest> {
  let damage: string | undefined;
  for await (const backup of repository.readBackups())
    if (backup.kind === 'unreadable') damage ??= backup.damage;
    else if (backup.manifest.point !== undefined) return backup.manifest;
  if (damage !== undefined) throw new Unhealthy(damage);
  throw new UsageError(
    `${repository.store.name} has no restore points: run quorate backup run with --point-every, and wait for its first backup`,
  );
}
