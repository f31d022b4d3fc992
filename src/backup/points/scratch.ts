/**
 * Provides temporary disk space for a merge of restore points. All its files are pages of one real file,
 * which is unlinked as soon as it is open. The operating system therefore frees the space however the
 * process ends, and even SIGKILL leaves no copy of the data behind.
 */
import { randomUUID } from 'node:crypto';
import { open, unlink, type FileHandle } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { MiB } from '../../runtime/bytes.js';
import { messageOf } from '../../runtime/errors.js';
import type { BackupStore } from '../stores/store.js';

/** The real file is sparse, so the unwritten part of a page takes no space. */
const pageBytes = MiB;

interface ScratchFile {
  readonly pages: readonly number[];
  readonly bytes: number;
}

export class Scratch implements Pick<BackupStore, 'read' | 'write'> {
  private readonly handle: FileHandle;
  private readonly directory: string;
  private readonly files = new Map<string, ScratchFile>();
  private readonly freePages: number[] = [];
  private pageCount = 0;

  constructor(handle: FileHandle, directory: string) {
    this.handle = handle;
    this.directory = directory;
  }

  static async create(directory = tmpdir()): Promise<Scratch> {
    const path = join(directory, `quorate-merge-${randomUUID()}`);
    const handle = await explainFailure(directory, open(path, 'wx+', 0o600));
    await unlink(path);
    return new Scratch(handle, directory);
  }

  /** The most space that the files have occupied at one time, in whole pages. */
  get peakBytes(): number {
    return this.pageCount * pageBytes;
  }

  async write(path: string, bytes: Uint8Array): Promise<void> {
    const length = Math.ceil(bytes.length / pageBytes);
    const pages = Array.from({ length }, () => this.freePages.pop() ?? this.pageCount++);
    const file = { pages, bytes: bytes.length };
    for (let done = 0; done < bytes.length;) {
      const writing = this.handle.write(bytes, done, ...locate(file, done, bytes.length));
      done += (await explainFailure(this.directory, writing)).bytesWritten;
    }
    this.remove(path);
    this.files.set(path, file);
  }

  async read(
    path: string,
    { from, length } = { from: 0, length: Infinity },
  ): Promise<Buffer | undefined> {
    const file = this.files.get(path);
    if (file === undefined) return undefined;
    const end = Math.min(file.bytes, from + length);
    const bytes = Buffer.allocUnsafe(Math.max(0, end - from));
    for (let done = 0; done < bytes.length;) {
      const reading = this.handle.read(bytes, done, ...locate(file, from + done, end));
      const { bytesRead } = await explainFailure(this.directory, reading);
      if (bytesRead === 0) throw new Error(`a temporary file in ${this.directory} is truncated`);
      done += bytesRead;
    }
    return bytes;
  }

  remove(path: string): void {
    this.freePages.push(...(this.files.get(path)?.pages ?? []));
    this.files.delete(path);
  }

  /** Returns a store that reads and lists the temporary files as if they were in `store`. */
  overlay(store: BackupStore): BackupStore {
    const listOwn = (prefix: string): readonly (readonly [string, number])[] =>
      [...this.files]
        .filter(([path]) => path.startsWith(prefix))
        .map(([path, { bytes }]) => [path.slice(prefix.length), bytes]);
    return {
      name: store.name,
      list: async (directory) =>
        new Map([...(await store.list(directory)), ...listOwn(`${directory}/`)]),
      read: (path, part) => (this.files.has(path) ? this : store).read(path, part),
      measureAgeMs: (path) => store.measureAgeMs(path),
      write: (path, bytes) => store.write(path, bytes),
      create: (path, bytes) => store.create(path, bytes),
      remove: (path) => store.remove(path),
    };
  }

  dispose(): Promise<void> {
    return this.handle.close();
  }
}

/** Calls `work` with temporary space, and frees that space afterwards. */
export async function withScratch<T>(work: (scratch: Scratch) => Promise<T>): Promise<T> {
  const scratch = await Scratch.create();
  try {
    return await work(scratch);
  } finally {
    await scratch.dispose();
  }
}

/** Locates a file's bytes from `from` to `end` in the real file, as far as they lie in one page. */
function locate(
  { pages }: ScratchFile,
  from: number,
  end: number,
): [length: number, position: number] {
  const page = pages[Math.floor(from / pageBytes)] ?? 0;
  const offset = from % pageBytes;
  return [Math.min(end - from, pageBytes - offset), page * pageBytes + offset];
}

/** Wraps an I/O error of the temporary file, so that callers do not mistake it for an error of the repository. */
async function explainFailure<T>(directory: string, operation: Promise<T>): Promise<T> {
  try {
    return await operation;
  } catch (cause) {
    const isFull = ['ENOSPC', 'EDQUOT'].includes((cause as NodeJS.ErrnoException).code ?? '');
    throw new Error(
      `the temporary directory ${directory} ${isFull ? 'is full' : 'cannot be used'}: set TMPDIR to a writable ` +
        `directory with room for twice the size of the restore points that are merged (${messageOf(cause)})`,
      { cause },
    );
  }
}
