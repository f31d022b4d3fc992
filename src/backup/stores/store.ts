/**
 * The storage interface for backup files, and its implementation for a local directory. Writes are
 * atomic, so a killed process never leaves a partial file under its final name.
 */
import { randomBytes } from 'node:crypto';
import { lstat, mkdir, open, readdir, readFile, rename, rm, stat } from 'node:fs/promises';
import { dirname, join } from 'node:path';

export interface BackupStore {
  /** The store's path or URL, as the user gave it. */
  readonly name: string;
  /**
   * Returns the size of each entry in a directory ('' is the root), by name. Subdirectory names end
   * with a slash. Rejects unless the listing is complete.
   */
  list(directory: string): Promise<ReadonlyMap<string, number>>;
  /**
   * Reads a whole file or a range of it, which is cut short at the end of the file. Returns
   * undefined if the file does not exist.
   */
  read(
    path: string,
    part?: { readonly from: number; readonly length: number },
  ): Promise<Buffer | undefined>;
  write(path: string, bytes: Uint8Array): Promise<void>;
  remove(path: string): Promise<void>;
}

/** Backups hold every key and value, so only their owner may read them. */
const [fileMode, directoryMode] = [0o600, 0o700];

/**
 * Returns the name that a temporary file gets when it is complete. Other names are returned
 * unchanged.
 */
export function stripTemporarySuffix(name: string): string {
  return name.replace(/\.[0-9a-f]{12}\.part$/, '');
}

export class DirectoryStore implements BackupStore {
  readonly name: string;

  constructor(path: string) {
    this.name = path;
  }

  async list(directory: string): Promise<ReadonlyMap<string, number>> {
    const path = join(this.name, directory);
    const names = (await ignoreNotFound(readdir(path))) ?? [];
    const sizes = names.map(async (name): Promise<readonly [string, number][]> => {
      const file = join(path, name);
      // A dangling symbolic link is listed too, because it may point to a manifest on a disk that
      // is not mounted.
      const found = (await ignoreNotFound(stat(file))) ?? (await ignoreNotFound(lstat(file)));
      return found === undefined ? [] : [[found.isDirectory() ? `${name}/` : name, found.size]];
    });
    return new Map((await Promise.all(sizes)).flat());
  }

  async read(
    path: string,
    part?: { readonly from: number; readonly length: number },
  ): Promise<Buffer | undefined> {
    if (part === undefined) return ignoreNotFound(readFile(join(this.name, path)));
    const file = await ignoreNotFound(open(join(this.name, path)));
    if (file === undefined) return undefined;
    try {
      const buffer = Buffer.allocUnsafe(part.length);
      const { bytesRead } = await file.read(buffer, 0, part.length, part.from);
      return buffer.subarray(0, bytesRead);
    } finally {
      await file.close();
    }
  }

  async write(path: string, bytes: Uint8Array): Promise<void> {
    const target = join(this.name, path);
    const part = `${target}.${randomBytes(6).toString('hex')}.part`;
    await mkdir(dirname(target), { recursive: true, mode: directoryMode });
    try {
      const file = await open(part, 'wx', fileMode);
      try {
        await file.writeFile(bytes);
        await file.sync();
      } finally {
        await file.close();
      }
      await rename(part, target);
    } catch (error) {
      await rm(part, { force: true });
      throw error;
    }
    const directory = await open(dirname(target));
    await directory.sync().finally(() => directory.close());
  }

  async remove(path: string): Promise<void> {
    await rm(join(this.name, path), { force: true });
  }
}

async function ignoreNotFound<T>(operation: Promise<T>): Promise<T | undefined> {
  try {
    return await operation;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined;
    throw error;
  }
}
