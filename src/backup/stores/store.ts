/**
 * The storage interface for backup files, and its implementation for a local directory. Writes are
 * atomic, so a killed process never leaves a partial file under its final name.
 */
import { randomBytes } from 'node:crypto';
import {
  link,
  lstat,
  mkdir,
  open,
  readdir,
  readFile,
  rename,
  rm,
  stat,
  type FileHandle,
} from 'node:fs/promises';
import { dirname, join, resolve } from 'node:path';
import { runWorkers } from '../../runtime/parallel.js';
import { readExpecting, type FilePart } from './reread.js';

/**
 * Calls that overlap take effect in any order. A write or removal is durable once it resolves, and may
 * also have taken effect if it rejects. A read or a listing can be wrong once, so callers use reread.ts
 * before they conclude that a file is missing or damaged.
 */
export interface BackupStore {
  /** The store's path or URL, as the user gave it. */
  readonly name: string;
  /**
   * Returns the size of each entry in a directory ('' is the root), by name and in any order. Subdirectory
   * names end with a slash, and their sizes mean nothing. Rejects unless the listing is complete, but
   * a file that is written or removed meanwhile may be missing from it.
   */
  list(directory: string): Promise<ReadonlyMap<string, number>>;
  /**
   * Reads a whole file or a range of it, which is cut short at the end of the file. Returns
   * undefined if the file does not exist.
   */
  read(path: string, part?: FilePart): Promise<Buffer | undefined>;
  /**
   * Returns the time since a file was last written, by the clock of the storage service alone. Returns
   * undefined if the file does not exist, or if the service cannot tell.
   */
  measureAgeMs(path: string): Promise<number | undefined>;
  /** Creates or replaces a file. The caller must not modify `bytes` until the call has ended. */
  write(path: string, bytes: Uint8Array): Promise<void>;
  /**
   * Creates a file unless it exists, and returns whether the file now contains `bytes`. Of several
   * calls with different bytes, only one returns true. If the storage has no conditional
   * writes, that holds only for calls that do not overlap.
   */
  create(path: string, bytes: Uint8Array): Promise<boolean>;
  /** Removes a file, if it exists. */
  remove(path: string): Promise<void>;
}

/**
 * Implements `BackupStore.create` with a conditional write whose result cannot be trusted. The first
 * read protects an existing file from storage that ignores the condition. The second read decides
 * who has won, because a write that is repeated after a lost reply conflicts with itself.
 */
export async function createAndReadBack(
  store: BackupStore,
  path: string,
  bytes: Uint8Array,
  writeIfAbsent: () => Promise<void>,
): Promise<boolean> {
  // A caller that finds another writer's file deletes its own data files, so a mismatch is read twice.
  const isOwn = (found: Buffer | undefined): boolean => found?.equals(bytes) === true;
  const stored =
    (await readExpecting(store, path, (found) => found === undefined || isOwn(found))) ??
    (await writeIfAbsent().then(() => readExpecting(store, path, isOwn)));
  if (stored !== undefined) return stored.equals(bytes);
  throw new Error(
    `${store.name} does not return the new file ${path}: check the storage service, and any proxy before it`,
  );
}

/** Backups hold every key and value, so only their owner may read, list, add or delete them. */
const privateModes = { file: 0o600, directory: 0o700 };
/** A user who writes into another user's directory leaves the files usable for the group of both. */
const sharedModes = { file: 0o660, directory: 0o770 };
/**
 * A listing has this many `stat` calls in flight. `log/` can hold over 100,000 files, and one call for each
 * would take hundreds of MiB, and delay the writes of restore points in the thread pool.
 */
const concurrentStats = 16;
/** File systems without hard links, such as exFAT and many SMB shares, fail `link` with these codes. */
const noHardLinkCodes: readonly string[] = [
  'EPERM',
  'EACCES',
  'ENOTSUP',
  'ENOSYS',
  'EMLINK',
  'EXDEV',
];

/**
 * Returns the name that a temporary file gets when it is complete. Other names are returned
 * unchanged.
 */
export function stripTemporarySuffix(name: string): string {
  return name.replace(/\.[0-9a-f]{12}\.part$/, '');
}

function createTemporaryPath(path: string): string {
  return `${path}.${randomBytes(6).toString('hex')}.part`;
}

export class DirectoryStore implements BackupStore {
  readonly name: string;
  /** The path by which this process reaches the directory. It is the name, unless the caller gives another. */
  readonly root: string;
  private readonly modes: typeof privateModes;

  constructor(name: string, { path = name, isShared = false } = {}) {
    this.name = name;
    this.root = path;
    this.modes = isShared ? sharedModes : privateModes;
  }

  async list(directory: string): Promise<ReadonlyMap<string, number>> {
    const path = join(this.root, directory);
    const sizes = new Map<string, number>();
    // A location from before restore points may hold an operator's own file with the name `log`.
    if (directory !== '' && (await ignoreNotFound(stat(path)))?.isFile() === true) return sizes;
    const names = (await ignoreNotFound(readdir(path))) ?? [];
    await runWorkers(concurrentStats, names, async (ownNames) => {
      for (const name of ownNames) {
        const file = join(path, name);
        // A dangling symbolic link is listed too, because it may point to a manifest on a disk that
        // is not mounted.
        const found = (await ignoreNotFound(stat(file))) ?? (await ignoreNotFound(lstat(file)));
        if (found !== undefined) sizes.set(found.isDirectory() ? `${name}/` : name, found.size);
      }
    });
    return sizes;
  }

  async read(path: string, part?: FilePart): Promise<Buffer | undefined> {
    if (part === undefined) return ignoreNotFound(readFile(join(this.root, path)));
    const file = await ignoreNotFound(open(join(this.root, path)));
    if (file === undefined) return undefined;
    try {
      const buffer = Buffer.allocUnsafe(part.length);
      let filled = 0;
      // A network file system may return fewer bytes than the file has.
      while (filled < part.length) {
        const { bytesRead } = await file.read(
          buffer,
          filled,
          part.length - filled,
          part.from + filled,
        );
        if (bytesRead === 0) break;
        filled += bytesRead;
      }
      return buffer.subarray(0, filled);
    } finally {
      await file.close();
    }
  }

  async measureAgeMs(path: string): Promise<number | undefined> {
    const target = join(this.root, path);
    const found = await ignoreNotFound(stat(target));
    if (found === undefined) return undefined;
    // A network file system dates files by its server's clock, which only a new file reveals.
    const probePath = createTemporaryPath(target);
    let probe: FileHandle;
    try {
      probe = await open(probePath, 'wx', this.modes.file);
    } catch (error) {
      // A prune must work on a full disk, so the age is then unknown.
      if (['ENOSPC', 'EDQUOT'].includes((error as NodeJS.ErrnoException).code ?? ''))
        return undefined;
      throw error;
    }
    try {
      return (await probe.stat()).mtimeMs - found.mtimeMs;
    } finally {
      await probe.close();
      await rm(probePath, { force: true });
    }
  }

  write(path: string, bytes: Uint8Array): Promise<void> {
    return this.writeAtomically(path, bytes, rename);
  }

  create(path: string, bytes: Uint8Array): Promise<boolean> {
    return createAndReadBack(this, path, bytes, () =>
      this.writeAtomically(path, bytes, renameIfAbsent),
    );
  }

  /** Writes and syncs a temporary file, which `publish` then moves to its final name. */
  private async writeAtomically(
    path: string,
    bytes: Uint8Array,
    publish: (part: string, target: string) => Promise<void>,
  ): Promise<void> {
    const target = join(this.root, path);
    const part = createTemporaryPath(target);
    await makeDirectoryDurably(dirname(target), this.modes.directory);
    try {
      const file = await open(part, 'wx', this.modes.file);
      try {
        await file.writeFile(bytes);
        await file.sync();
      } finally {
        await file.close();
      }
      await publish(part, target);
    } catch (error) {
      await rm(part, { force: true });
      throw error;
    }
    await syncDirectory(dirname(target));
  }

  async remove(path: string): Promise<void> {
    const target = join(this.root, path);
    await rm(target, { force: true });
    // Without this sync, a power failure could bring back a manifest whose packs were removed after
    // it.
    await ignoreNotFound(syncDirectory(dirname(target)));
  }
}

/** Moves the file `part` to `target`, or deletes it if `target` exists. */
async function renameIfAbsent(part: string, target: string): Promise<void> {
  try {
    await link(part, target);
  } catch (error) {
    const { code = '' } = error as NodeJS.ErrnoException;
    if (code !== 'EEXIST' && !noHardLinkCodes.includes(code)) throw error;
    if (code !== 'EEXIST' && (await ignoreNotFound(lstat(target))) === undefined)
      await rename(part, target);
  }
  await rm(part, { force: true });
}

/** Creates a directory and its missing parents, and syncs their entries so that they survive a crash. */
async function makeDirectoryDurably(path: string, mode: number): Promise<void> {
  const directory = resolve(path);
  const first = await mkdir(directory, { recursive: true, mode });
  if (first === undefined) return;
  for (let made = directory; made.length >= first.length; made = dirname(made))
    await syncDirectory(dirname(made));
}

async function syncDirectory(path: string): Promise<void> {
  const directory = await open(path);
  await directory.sync().finally(() => directory.close());
}

async function ignoreNotFound<T>(operation: Promise<T>): Promise<T | undefined> {
  try {
    return await operation;
  } catch (error) {
    const failure = error as NodeJS.ErrnoException;
    if (failure.code === 'ENOENT') return undefined;
    if (failure.code === 'EACCES')
      failure.message +=
        '; run the command as the owner of the backups, or give all of them to this user with chown -R';
    throw error;
  }
}
