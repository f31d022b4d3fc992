/**
 * A backup repository holds the backups of one cluster in a directory or an S3 bucket. `data/`
 * contains the packs (data files), which backups share, and `backups/NAME.json` is a backup's
 * manifest. The manifest is written last and commits the backup. Until then, the marker file
 * `backups/NAME.begun` shows that the backup is in progress (attempt.ts). Whoever finds a pack
 * damaged writes the marker `backups/SHA256.damaged`, so that all other commands know of it.
 * `log/` contains the restore points (points/point-log.ts).
 *
 * The markers `.damaged` and `.pending` are in effect only while they are empty files. A process
 * that may not delete files can thus clear a marker by overwriting it.
 *
 * Names sort in the order in which the backups started. A manifest whose file name differs
 * from its id is a copy that an operator wants to keep. Such a copy can be read by its file name,
 * and never counts as the latest backup.
 */
import { randomBytes } from 'node:crypto';
import { messageOf } from '../../runtime/errors.js';
import { Unhealthy, UsageError } from '../../runtime/command-errors.js';
import { systemClock, type Clock } from '../../runtime/clock.js';
import { decodeManifest, describeCopiedDamage, encodeManifest, type Manifest } from './manifest.js';
import { hasPacks, isPackName, packDirectory } from './packs.js';
import { formatPointMarker, parsePointMarker, type PointMarker } from './point-markers.js';
import { logDirectory, parseLogFileName } from './point-file.js';
import { listConfirmed, readAndDecode, readExpecting } from '../stores/reread.js';
import { stripTemporarySuffix, type BackupStore } from '../stores/store.js';

const manifestDirectory = 'backups';
const manifestSuffix = '.json';
/** This marker shows that a backup is in progress. */
const markerSuffix = '.begun';
/** A running attempt rewrites this file regularly, so that it does not count as killed. */
const heartbeatSuffix = '.alive';
/** This marker shows that a pack or a backup has failed a check. */
const damageSuffix = '.damaged';
/** This marker shows that an attempt has neither confirmed a manifest nor deleted its packs. */
const pendingSuffix = '.pending';
const idPattern = /^(\d{4})(\d\d)(\d\d)-(\d\d)(\d\d)(\d\d)-(\d{3})-[0-9a-f]{6}$/;

export const manifestPath = (name: string): string =>
  `${manifestDirectory}/${name}${manifestSuffix}`;
export const inProgressMarkerPath = (name: string): string =>
  `${manifestDirectory}/${name}${markerSuffix}`;
export const heartbeatPath = (name: string): string =>
  `${manifestDirectory}/${name}${heartbeatSuffix}`;
export const pendingMarkerPath = (name: string): string =>
  `${manifestDirectory}/${name}${pendingSuffix}`;
/** `name` is the hash of a pack, or the id of a backup. */
export const damageMarkerPath = (name: string): string =>
  `${manifestDirectory}/${name}${damageSuffix}`;
export const pointMarkerPath = (marker: PointMarker): string =>
  `${manifestDirectory}/${formatPointMarker(marker)}`;

/** The result of one listing of `backups/`. The lists are sorted. */
export interface BackupListing {
  /** The names of all manifests, including copies that an operator has saved under another name. */
  readonly manifests: readonly string[];
  /** The names of the backups that have a `.begun` file, which marks a backup as in progress. */
  readonly begun: readonly string[];
  /** The names of the attempts that have neither confirmed a manifest nor deleted their packs. */
  readonly pending: readonly string[];
  /** The ids of the backups whose content differs from their manifest. */
  readonly mismatched: readonly string[];
  /** The names of the packs that are marked as damaged. */
  readonly damagedPacks: ReadonlySet<string>;
  /** The restore points that have failed a check. */
  readonly markedPoints: readonly PointMarker[];
  /** All markers of restore points, even the cleared ones. */
  readonly pointMarkers: readonly PointMarker[];
  /** The paths of heartbeats, half-written manifests and cleared `.pending` markers. */
  readonly temporaryFiles: readonly string[];
  /** The packs and backups that have a `.damaged` marker, even a cleared one. */
  readonly damageMarkers: readonly string[];
}

/** A backup whose manifest is intact. */
export interface ReadableBackup {
  readonly kind: 'original' | 'copy';
  /** The name of the manifest's file, which differs from its id if it is a copy. */
  readonly name: string;
  readonly manifest: Manifest;
  /** False while the backup's writer may still find its lease revoked, and delete the manifest. */
  readonly isConfirmed: boolean;
  /** Why the backup is not a good one, if damage to its files or to its source is known. */
  readonly damage: string | undefined;
  /** Why the backup cannot be read. Another backup would cure this, unlike the damage of its source. */
  readonly fileDamage: string | undefined;
}

export type StoredBackup =
  ReadableBackup | { readonly kind: 'unreadable'; readonly name: string; readonly damage: string };

export interface RepositoryHealth {
  /** The newest backup without known damage. */
  readonly lastGood: Manifest | undefined;
  /** The names of the damaged backups, newest first. */
  readonly damaged: readonly string[];
}

export class BackupRepository {
  readonly store: BackupStore;
  readonly warn: (line: string) => void;
  readonly clock: Clock;

  constructor(
    store: BackupStore,
    warn: (line: string) => void = console.error,
    clock = systemClock,
  ) {
    this.store = store;
    this.warn = warn;
    this.clock = clock;
  }

  /**
   * Lists the backups and their markers. A faulty listing that omits a file looks complete, so this method
   * merges two listings.
   */
  async list(): Promise<BackupListing> {
    const sizes = await listConfirmed(this.store, manifestDirectory);
    const files = [...sizes.keys()].sort();
    const namesWith = (suffix: string): readonly string[] =>
      files.filter((file) => file.endsWith(suffix)).map((file) => file.slice(0, -suffix.length));
    const markedWith = (suffix: string): readonly string[] =>
      namesWith(suffix).filter((name) => sizes.get(name + suffix) === 0);
    const isTemporary = (file: string): boolean =>
      file.endsWith(pendingSuffix) ? sizes.get(file) !== 0 : /\.(alive|json\.)/.test(file);
    const pointMarkers = files.flatMap((file) => parsePointMarker(file) ?? []);
    return {
      manifests: namesWith(manifestSuffix),
      begun: namesWith(markerSuffix).filter(isBackupId),
      pending: markedWith(pendingSuffix).filter(isBackupId),
      mismatched: markedWith(damageSuffix).filter(isBackupId),
      damageMarkers: namesWith(damageSuffix).filter((name) => isOwnFile(name + damageSuffix)),
      damagedPacks: new Set(markedWith(damageSuffix).filter(isPackName)),
      markedPoints: pointMarkers.filter((marker) => sizes.get(formatPointMarker(marker)) === 0),
      pointMarkers,
      temporaryFiles: files
        .filter((file) => isOwnFile(file) && isTemporary(file))
        .map((file) => `${manifestDirectory}/${file}`),
    };
  }

  /** Returns the names of the complete backups, oldest first. */
  async listCompleteBackups(): Promise<readonly string[]> {
    return (await this.list()).manifests.filter(isBackupId);
  }

  /**
   * Yields the named backups, or by default all of them, with their known damage. The newest
   * comes first, and manifests that an operator has given other names come last. No pack is read.
   */
  async *readBackups(names?: readonly string[]): AsyncGenerator<StoredBackup> {
    const { manifests, pending, mismatched, damagedPacks } = await this.list();
    // The packs are listed after the manifests, and before those are read. So a concurrent backup
    // or prune cannot make a pack seem lost.
    let files = await this.store.list(packDirectory);
    let hasListedTwice = false;
    const reported = new Set<string>();
    const describeDamage = ({ id, packs }: Manifest): string | undefined => {
      for (const { sha256, bytes } of packs) {
        if (files.get(sha256) !== bytes)
          return `${packDirectory}/${sha256} is missing or incomplete`;
        if (damagedPacks.has(sha256)) return `${packDirectory}/${sha256} has failed a check`;
      }
      if (mismatched.includes(id)) return `its data does not match ${manifestPath(id)}`;
      return reported.has(id) ? 'one of its files has failed a check' : undefined;
    };
    const all = (names ?? manifests).toReversed();
    for (const name of [...all.filter(isBackupId), ...all.filter((each) => !isBackupId(each))])
      try {
        const manifest = await this.readListedManifest(name);
        if (!hasListedTwice && !hasPacks(files, manifest.packs)) {
          files = new Map([...files, ...(await this.store.list(packDirectory))]);
          hasListedTwice = true;
        }
        for (const earlier of manifest.damagedBackups ?? []) reported.add(earlier);
        const kind = manifest.id === name ? 'original' : 'copy';
        const isConfirmed = !pending.includes(name);
        const fileDamage = describeDamage(manifest);
        const damage = fileDamage ?? describeCopiedDamage(manifest);
        yield { kind, name, manifest, isConfirmed, damage, fileDamage };
      } catch (error) {
        if (!(error instanceof Unhealthy)) throw error;
        const isPruned = !(await this.list()).manifests.includes(name);
        if (!isPruned) yield { kind: 'unreadable', name, damage: error.message };
      }
  }

  /** Returns the manifest of the backup that `find` returns. */
  async read(name?: string): Promise<Manifest> {
    return (await this.find(name)).manifest;
  }

  /**
   * Returns the named backup, or the newest one for 'latest'. Rejects with UsageError if there is no
   * such backup, and with Unhealthy if its manifest is damaged.
   */
  async find(name = 'latest'): Promise<ReadableBackup> {
    const { manifests } = await this.list();
    const names = manifests.filter((each) =>
      name === 'latest' ? isBackupId(each) : each === name,
    );
    for await (const backup of this.readBackups(names)) {
      if (backup.kind === 'unreadable') throw new Unhealthy(backup.damage);
      if (backup.kind === 'original' || name !== 'latest') return backup;
    }
    const location = this.store.name;
    throw new UsageError(
      manifests.length === 0
        ? `${location} has no complete backup: write one with quorate backup create`
        : `${location} has no backup '${name}': see quorate backup list ${location}`,
    );
  }

  /**
   * Reads a manifest that `list` has returned. Rejects with Unhealthy if it is missing or damaged.
   */
  readListedManifest(name: string): Promise<Manifest> {
    return readAndDecode(this.store, manifestPath(name), (text) => {
      if (text !== undefined) return decodeManifest(text.toString(), name);
      throw new Unhealthy(
        `${this.store.name} lists ${manifestPath(name)}, but the file cannot be found: if quorate backup prune has ` +
          'removed it meanwhile, repeat this command',
      );
    });
  }

  /**
   * Returns the newest manifest that is not damaged, which shows the cluster that the repository
   * belongs to. It returns an operator's copy only if no original is intact.
   */
  async findNewestIntact(): Promise<ReadableBackup | undefined> {
    let copy: ReadableBackup | undefined;
    for await (const backup of this.readBackups()) {
      if (backup.kind === 'original') return backup;
      if (backup.kind === 'unreadable') this.warn(`warning: ${backup.damage}`);
      else copy ??= backup;
    }
    return copy;
  }

  async assessBackups(): Promise<RepositoryHealth> {
    let lastGood: Manifest | undefined;
    const damaged: string[] = [];
    for await (const backup of this.readBackups())
      if (backup.damage !== undefined) damaged.push(backup.name);
      else if (backup.kind === 'original') lastGood ??= backup.manifest;
    return { lastGood, damaged };
  }

  async markDamaged(name: string): Promise<void> {
    await this.store.write(damageMarkerPath(name), new Uint8Array());
  }

  async markPoints(marker: PointMarker): Promise<void> {
    await this.store.write(pointMarkerPath(marker), new Uint8Array());
  }

  /** Deletes a `.damaged` or `.pending` marker, or overwrites it if that fails. Warns if both fail. */
  async clearMarker(path: string): Promise<void> {
    try {
      await this.store.remove(path).catch(() => this.store.write(path, Buffer.from('cleared')));
    } catch (error) {
      this.warn(`warning: the outdated marker ${path} cannot be cleared: ${messageOf(error)}`);
    }
  }

  /**
   * Chooses the name of a new backup, writes its in-progress marker file, and returns the name. The
   * name is the current time, unless that would sort before an existing backup.
   */
  async beginBackup(): Promise<string> {
    const { manifests, begun: unfinished } = await this.list();
    const last = manifests.filter(isBackupId).at(-1);
    if (last === undefined && unfinished.length === 0) await this.rejectUnrelatedFiles();
    const nowMs = this.clock.wallMs();
    const lastMs = last === undefined ? 0 : parseStartTime(last);
    if (lastMs > nowMs + 1000)
      this.warn(
        `warning: the name of backup ${last ?? ''} is ahead of this machine's clock, so the new backup gets the next ` +
          'name in sequence instead of the current time: check the clocks of the machines that write backups',
      );
    const time = new Date(Math.max(nowMs, lastMs + 1)).toISOString();
    const digits = time.replaceAll(/[-:Z]/g, '').replaceAll(/[T.]/g, '-');
    const name = `${digits}-${randomBytes(3).toString('hex')}`;
    await this.writeTimestamp(inProgressMarkerPath(name));
    return name;
  }

  async writeTimestamp(path: string): Promise<void> {
    await this.store.write(path, Buffer.from(new Date(this.clock.wallMs()).toISOString()));
  }

  /** Returns the time that `writeTimestamp` has stored, NaN for other content, or undefined without a file. */
  async readTimestamp(path: string): Promise<number | undefined> {
    const parse = (bytes: Buffer | undefined): number => {
      const text = bytes?.toString() ?? '';
      // `Date.parse` alone accepts many texts, such as the first half of a time.
      return /^[\d-]{10}T[\d:.]{12}Z$/.test(text) ? Date.parse(text) : NaN;
    };
    const bytes = await readExpecting(this.store, path, (found) => !Number.isNaN(parse(found)));
    return bytes && parse(bytes);
  }

  /** Rejects with Unhealthy if `prune` has removed the backup's in-progress marker. */
  async requireInProgress(name: string): Promise<void> {
    if ((await this.readTimestamp(inProgressMarkerPath(name))) === undefined)
      throw createRevokedError();
  }

  /**
   * Rejects if a repository without backups contains anything other than the leftovers of a failed
   * backup.
   */
  async rejectUnrelatedFiles(): Promise<void> {
    const isOwn: Readonly<Record<string, (name: string) => boolean>> = {
      '': (name) =>
        [`${manifestDirectory}/`, `${packDirectory}/`, `${logDirectory}/`, 'lost+found/'].includes(
          name,
        ),
      [manifestDirectory]: (name) => isOwnFile(name) || parsePointMarker(name) !== undefined,
      [packDirectory]: isPackName,
      [logDirectory]: (name) => parseLogFileName(name) !== undefined,
    };
    for (const [directory, accepts] of Object.entries(isOwn)) {
      const names = [...(await this.store.list(directory)).keys()].sort();
      const other = names.find((name) => !accepts(stripTemporarySuffix(name)));
      if (other !== undefined)
        throw new UsageError(
          `${this.store.name} has other files and no backups, such as ${directory && `${directory}/`}${other}: ` +
            'name a new or empty directory',
        );
    }
  }

  /**
   * Commits a backup by writing its manifest. Rejects with Unhealthy if `prune` has meanwhile
   * removed the backup's in-progress marker, assuming that the backup was killed.
   */
  async commit(manifest: Manifest): Promise<void> {
    const { store } = this;
    const path = manifestPath(manifest.id);
    await store.write(path, Buffer.from(encodeManifest(manifest)));
    // The in-progress marker is checked after the manifest is written. Thus either a concurrent
    // `prune` sees the manifest and keeps the data, or this read detects that `prune` has removed
    // the marker.
    if ((await this.readTimestamp(inProgressMarkerPath(manifest.id))) !== undefined) {
      await this.clearMarker(pendingMarkerPath(manifest.id));
      return this.removeInProgressMarker(manifest.id);
    }
    // If the manifest is gone too, `prune` saw a complete backup and deleted it in favour of newer
    // ones.
    if ((await readExpecting(store, path, (found) => found !== undefined)) === undefined) return;
    await store.remove(path);
    throw createRevokedError();
  }

  async removeInProgressMarker(name: string): Promise<void> {
    await this.tryRemove(inProgressMarkerPath(name));
  }

  /**
   * Deletes a file that is no longer needed. A failure only prints a warning and returns false,
   * because the credentials may forbid deletion.
   */
  async tryRemove(path: string): Promise<boolean> {
    try {
      await this.store.remove(path);
      return true;
    } catch (error) {
      this.warn(
        `warning: ${path} stays until quorate backup prune removes it: ${messageOf(error)}`,
      );
      return false;
    }
  }
}

function createRevokedError(): Unhealthy {
  return new Unhealthy(
    'this backup seemed to have been killed, so a prune has removed files of it: check the clocks of the machines ' +
      'that use this location, and repeat the backup',
  );
}

/** Returns true if a file in `backups/` has the name of a manifest or marker that Quorate writes. */
function isOwnFile(file: string): boolean {
  const [, name = '', suffix = ''] = /^([^.]*)(.*)$/.exec(stripTemporarySuffix(file)) ?? [];
  if (suffix === damageSuffix) return isPackName(name) || isBackupId(name);
  return (
    isBackupId(name) &&
    [manifestSuffix, markerSuffix, heartbeatSuffix, pendingSuffix].includes(suffix)
  );
}

function isBackupId(name: string): boolean {
  return idPattern.test(name) && !Number.isNaN(parseStartTime(name));
}

/** Returns the timestamp in a backup's id, in Unix milliseconds. */
export function parseStartTime(id: string): number {
  return Date.parse(id.replace(idPattern, '$1-$2-$3T$4:$5:$6.$7Z'));
}
