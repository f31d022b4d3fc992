/**
 * A backup repository holds the backups of one cluster in a directory or an S3 bucket. `data/`
 * contains the packs (data files), which backups share, and `backups/NAME.json` is a backup's
 * manifest. The manifest is written last and commits the backup. Until then, the marker file
 * `backups/NAME.begun` shows that the backup is in progress.
 *
 * Names sort in the order in which the backups started (D61). A manifest whose file name differs
 * from its id is a copy that an operator wants to keep. Such a copy can be read by its file name,
 * and never counts as the latest backup.
 */
import { randomBytes } from 'node:crypto';
import { messageOf } from '../errors.js';
import { Unhealthy, UsageError } from '../command-errors.js';
import { decodeManifest, encodeManifest, type Manifest } from './manifest.js';
import { isPackName, packDirectory } from './packs.js';
import { stripTemporarySuffix, type BackupStore } from './stores/store.js';

const manifestDirectory = 'backups';
const [manifestSuffix, markerSuffix] = ['.json', '.begun'];
const idPattern = /^(\d{4})(\d\d)(\d\d)-(\d\d)(\d\d)(\d\d)-(\d{3})-[0-9a-f]{6}$/;

export const manifestPath = (name: string): string =>
  `${manifestDirectory}/${name}${manifestSuffix}`;
export const inProgressMarkerPath = (name: string): string =>
  `${manifestDirectory}/${name}${markerSuffix}`;

/** The result of one listing of `backups/`. Both lists are sorted. */
export interface BackupListing {
  /** The names of all manifests, including copies that an operator has saved under another name. */
  readonly manifests: readonly string[];
  /** The names of the backups that have a `.begun` file, which marks a backup as in progress. */
  readonly begun: readonly string[];
}

/** A manifest with the name of its file, which differs from its id if it is a copy. */
type NamedManifest = readonly [name: string, manifest: Manifest];

export class BackupRepository {
  readonly store: BackupStore;
  readonly warn: (line: string) => void;

  constructor(store: BackupStore, warn: (line: string) => void = console.error) {
    this.store = store;
    this.warn = warn;
  }

  async list(): Promise<BackupListing> {
    const files = [...(await this.store.list(manifestDirectory)).keys()].sort();
    const namesWith = (suffix: string): readonly string[] =>
      files.filter((file) => file.endsWith(suffix)).map((file) => file.slice(0, -suffix.length));
    return {
      manifests: namesWith(manifestSuffix),
      begun: namesWith(markerSuffix).filter(isBackupId),
    };
  }

  /** Returns the names of the complete backups, oldest first. */
  async listCompleteBackups(): Promise<readonly string[]> {
    return (await this.list()).manifests.filter(isBackupId);
  }

  /**
   * Reads the manifest of the named backup, or of the newest one for 'latest'. Rejects with
   * UsageError if there is no such backup.
   */
  async read(name = 'latest'): Promise<Manifest> {
    const { manifests } = await this.list();
    if (name !== 'latest' && manifests.includes(name)) return this.readListedManifest(name);
    if (name === 'latest')
      for (const each of manifests.filter(isBackupId).reverse()) {
        const manifest = await this.readListedManifest(each);
        if (manifest.id === each) return manifest;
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
  async readListedManifest(name: string): Promise<Manifest> {
    const text = await this.store.read(manifestPath(name));
    if (text !== undefined) return decodeManifest(text.toString(), name);
    throw new Unhealthy(
      `${this.store.name} lists ${manifestPath(name)}, but the file cannot be found: if quorate backup prune has ` +
        'removed it meanwhile, repeat this command',
    );
  }

  /**
   * Yields the named manifests, or by default all of them, including the copies. Warns about damaged
   * ones, and skips them.
   */
  async *readIntact(names?: readonly string[]): AsyncGenerator<NamedManifest> {
    for (const name of names ?? (await this.list()).manifests)
      try {
        yield [name, await this.readListedManifest(name)];
      } catch (error) {
        if (!(error instanceof Unhealthy)) throw error;
        this.warn(`warning: ${error.message}`);
      }
  }

  /**
   * Returns the newest manifest that is not damaged, which shows the cluster that the repository
   * belongs to (D410). It returns an operator's copy only if no original is intact.
   */
  async findNewestIntact(): Promise<NamedManifest | undefined> {
    const names = (await this.list()).manifests.toReversed();
    const idsFirst = [...names.filter(isBackupId), ...names.filter((name) => !isBackupId(name))];
    let copy: NamedManifest | undefined;
    for await (const [name, manifest] of this.readIntact(idsFirst)) {
      if (manifest.id === name) return [name, manifest];
      copy ??= [name, manifest];
    }
    return copy;
  }

  /**
   * Chooses the name of a new backup, writes its in-progress marker file, and returns the name. The
   * name is the current time, unless that would sort before an existing backup (D61).
   */
  async beginBackup(): Promise<string> {
    const { manifests, begun: unfinished } = await this.list();
    const last = manifests.filter(isBackupId).at(-1);
    if (last === undefined && unfinished.length === 0) await this.rejectUnrelatedFiles();
    const nowMs = Date.now();
    const lastMs = last === undefined ? 0 : parseStartTime(last);
    if (lastMs > nowMs + 1000)
      this.warn(
        `warning: the name of backup ${last ?? ''} is ahead of this machine's clock, so the new backup gets the next ` +
          'name in sequence instead of the current time: check the clocks of the machines that write backups',
      );
    const time = new Date(Math.max(nowMs, lastMs + 1)).toISOString();
    const digits = time.replaceAll(/[-:Z]/g, '').replaceAll(/[T.]/g, '-');
    const name = `${digits}-${randomBytes(3).toString('hex')}`;
    await this.store.write(inProgressMarkerPath(name), new Uint8Array());
    return name;
  }

  /**
   * Rejects if a repository without backups contains anything other than the leftovers of a failed
   * backup.
   */
  private async rejectUnrelatedFiles(): Promise<void> {
    const isOwn: Readonly<Record<string, (name: string) => boolean>> = {
      '': (name) => [`${manifestDirectory}/`, `${packDirectory}/`, 'lost+found/'].includes(name),
      [manifestDirectory]: (name) => isBackupId(name.replace(/\.(json|begun)$/, '')),
      [packDirectory]: isPackName,
    };
    for (const [directory, accepts] of Object.entries(isOwn)) {
      const names = [...(await this.store.list(directory)).keys()];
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
    if ((await store.read(inProgressMarkerPath(manifest.id))) !== undefined)
      return this.removeInProgressMarker(manifest.id);
    // If the manifest is gone too, `prune` saw a complete backup and deleted it in favour of newer
    // ones.
    if ((await store.read(path)) === undefined) return;
    await store.remove(path);
    throw new Unhealthy(
      `this backup took more than a day, and quorate backup prune has removed files of it: repeat it with --since ` +
        'latest or a higher --rate, and do not prune meanwhile',
    );
  }

  /**
   * Deletes the in-progress marker file of a finished or failed backup. A failed deletion only
   * prints a warning, because the credentials may forbid deletion.
   */
  async removeInProgressMarker(name: string): Promise<void> {
    await this.store.remove(inProgressMarkerPath(name)).catch((error: unknown) => {
      this.warn(
        `warning: ${inProgressMarkerPath(name)} stays until quorate backup prune removes it: ${messageOf(error)}`,
      );
    });
  }
}

function isBackupId(name: string): boolean {
  return idPattern.test(name) && !Number.isNaN(parseStartTime(name));
}

/** Returns the timestamp in a backup's id, in Unix milliseconds. */
export function parseStartTime(id: string): number {
  return Date.parse(id.replace(idPattern, '$1-$2-$3T$4:$5:$6.$7Z'));
}
