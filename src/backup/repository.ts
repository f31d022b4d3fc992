/**
 * The backups of one cluster in a store: `data/` has the packs, which backups share, and `backups/NAME.json` is the
 * manifest. It is written last: without it there is no backup. `backups/NAME.begun` is there until then.
 *
 * Names sort in the order in which the backups began (D61). A manifest under another name than its id is a copy that an
 * operator wants to keep: it can be read by that name, and is never the latest backup.
 */
import { randomBytes } from 'node:crypto';
import { messageOf } from '../errors.js';
import { Unhealthy, UsageError } from '../command-errors.js';
import { decodeManifest, encodeManifest, type Manifest } from './manifest.js';
import { isPackName, packFolder } from './packs.js';
import { finalName, type Store } from './stores/store.js';

const folder = 'backups';
const [complete, begun] = ['.json', '.begun'];
const idPattern = /^(\d{4})(\d\d)(\d\d)-(\d\d)(\d\d)(\d\d)-(\d{3})-[0-9a-f]{6}$/;

export const manifestPath = (name: string): string => `${folder}/${name}${complete}`;
export const markerPath = (name: string): string => `${folder}/${name}${begun}`;

/** The result of one listing of `backups/`. Both lists are sorted. */
export interface Listing {
  /** Names of all manifests, including copies. */
  readonly manifests: readonly string[];
  /** Backups that have a `.begun` marker. */
  readonly begun: readonly string[];
}

export class BackupFolder {
  readonly store: Store;
  private readonly warn: (line: string) => void;

  constructor(store: Store, warn: (line: string) => void = console.error) {
    this.store = store;
    this.warn = warn;
  }

  async list(): Promise<Listing> {
    const files = [...(await this.store.list(folder)).keys()].sort();
    const namesWith = (ending: string): readonly string[] =>
      files.filter((file) => file.endsWith(ending)).map((file) => file.slice(0, -ending.length));
    return { manifests: namesWith(complete), begun: namesWith(begun).filter(isBackupId) };
  }

  /** Names of the complete backups, the oldest first. */
  async names(): Promise<readonly string[]> {
    return (await this.list()).manifests.filter(isBackupId);
  }

  /** `name`: 'latest' for the last one. Rejects with UsageError if there is none. */
  async read(name = 'latest'): Promise<Manifest> {
    const { manifests } = await this.list();
    if (name !== 'latest' && manifests.includes(name)) return this.readListed(name);
    if (name === 'latest')
      for (const each of manifests.filter(isBackupId).reverse()) {
        const manifest = await this.readListed(each);
        if (manifest.id === each) return manifest;
      }
    const place = this.store.name;
    throw new UsageError(
      manifests.length === 0
        ? `${place} has no complete backup: write one with quorate backup create`
        : `${place} has no backup '${name}': see quorate backup list ${place}`,
    );
  }

  /** Reads a manifest that `list` has named. Rejects with Unhealthy if it is missing or damaged. */
  async readListed(name: string): Promise<Manifest> {
    const text = await this.store.read(manifestPath(name));
    if (text !== undefined) return decodeManifest(text.toString(), name);
    throw new Unhealthy(
      `${this.store.name} lists ${manifestPath(name)}, but the file cannot be found: if quorate backup prune has ` +
        'removed it meanwhile, repeat this command',
    );
  }

  /** Announces a new backup. It is named after the time, unless that would sort before an existing backup (D61). */
  async begin(): Promise<string> {
    const { manifests, begun: unfinished } = await this.list();
    const last = manifests.filter(isBackupId).at(-1);
    if (last === undefined && unfinished.length === 0) await this.refuseOthers();
    const nowMs = Date.now();
    const lastMs = last === undefined ? 0 : startTime(last);
    if (lastMs > nowMs + 1000)
      this.warn(
        `warning: the name of backup ${last ?? ''} is ahead of this machine's clock, so the new backup gets the next ` +
          'name and not that of the time: check the clocks of the machines that write backups',
      );
    const time = new Date(Math.max(nowMs, lastMs + 1)).toISOString();
    const digits = time.replaceAll(/[-:Z]/g, '').replaceAll(/[T.]/g, '-');
    const name = `${digits}-${randomBytes(3).toString('hex')}`;
    await this.store.write(markerPath(name), new Uint8Array());
    return name;
  }

  /** Before its first backup, a place may hold only what a failed backup leaves behind. */
  private async refuseOthers(): Promise<void> {
    const isOwn: Readonly<Record<string, (name: string) => boolean>> = {
      '': (name) => [`${folder}/`, `${packFolder}/`, 'lost+found/'].includes(name),
      [folder]: (name) => isBackupId(name.replace(/\.(json|begun)$/, '')),
      [packFolder]: isPackName,
    };
    for (const [directory, accepts] of Object.entries(isOwn)) {
      const names = [...(await this.store.list(directory)).keys()];
      const other = names.find((name) => !accepts(finalName(name)));
      if (other !== undefined)
        throw new UsageError(
          `${this.store.name} has other files and no backups, such as ${directory && `${directory}/`}${other}: ` +
            'name a new or empty directory',
        );
    }
  }

  /** From here on the backup exists. Rejects with Unhealthy if `prune` has taken it for a killed one meanwhile. */
  async complete(manifest: Manifest): Promise<void> {
    const { store } = this;
    const path = manifestPath(manifest.id);
    await store.write(path, Buffer.from(encodeManifest(manifest)));
    // Either `prune` has found the manifest, or this finds that its announcement is gone.
    if ((await store.read(markerPath(manifest.id))) !== undefined) return this.abandon(manifest.id);
    // With the manifest gone as well, `prune` has found the backup complete, and has kept newer ones instead.
    if ((await store.read(path)) === undefined) return;
    await store.remove(path);
    throw new Unhealthy(
      `this backup took more than a day, and quorate backup prune has removed files of it: repeat it with --since ` +
        'latest or a higher --rate, and do not prune meanwhile',
    );
  }

  /** Removes the marker of a backup that has ended. Failure is only a warning: credentials may forbid deletion. */
  async abandon(name: string): Promise<void> {
    await this.store.remove(markerPath(name)).catch((error: unknown) => {
      this.warn(
        `warning: ${markerPath(name)} stays until quorate backup prune removes it: ${messageOf(error)}`,
      );
    });
  }
}

function isBackupId(name: string): boolean {
  return idPattern.test(name) && !Number.isNaN(startTime(name));
}

/** Returns the time in a backup's id, in milliseconds since 1970. */
export function startTime(id: string): number {
  return Date.parse(id.replace(idPattern, '$1-$2-$3T$4:$5:$6.$7Z'));
}
