/**
 * Replaces the Raft log's disk to measure the cost of durability. It is preloaded with `--import`,
 * so the server itself needs no unsafe option. BENCH_DISK selects the mode:
 * - `memory`: files are kept in memory.
 * - `no-sync`: files are written but never synced.
 * - `sync-each`: each operation's bytes are written and synced separately, without group commit.
 */
import * as fs from 'node:fs/promises';
import { realDisk, type Disk, type DiskFile } from '../../../storage/index.js';

type BenchDiskMode = 'memory' | 'no-sync' | 'sync-each';

/** Log bytes per 256-byte put under group commit. A put written alone takes 390. */
const logBytesPerPut = 295;

class MemoryFile implements DiskFile {
  private bytes = Buffer.alloc(0);
  private length = 0;

  async read(position: number, length: number): Promise<Buffer> {
    const end = Math.min(this.length, position + length);
    return Promise.resolve(Buffer.from(this.bytes.subarray(position, end)));
  }

  async writeDurably(bytes: Uint8Array, position: number): Promise<void> {
    const end = position + bytes.length;
    if (end > this.bytes.length) {
      const grown = Buffer.alloc(2 * end);
      this.bytes.copy(grown);
      this.bytes = grown;
    }
    this.bytes.set(bytes, position);
    this.length = Math.max(this.length, end);
    return Promise.resolve();
  }

  async truncateDurably(length: number): Promise<void> {
    this.length = length;
    return Promise.resolve();
  }

  async size(): Promise<number> {
    return Promise.resolve(this.length);
  }

  async close(): Promise<void> {
    return Promise.resolve();
  }
}

class UnsyncedFile implements DiskFile {
  private readonly file: fs.FileHandle;

  constructor(file: fs.FileHandle) {
    this.file = file;
  }

  async read(position: number, length: number): Promise<Buffer> {
    const bytes = Buffer.allocUnsafeSlow(length);
    const { bytesRead } = await this.file.read(bytes, 0, length, position);
    return bytes.subarray(0, bytesRead);
  }

  async writeDurably(bytes: Uint8Array, position: number): Promise<void> {
    const { bytesWritten } = await this.file.write(bytes, 0, bytes.length, position);
    if (bytesWritten < bytes.length) throw new Error('the disk of the benchmark is full');
  }

  truncateDurably(length: number): Promise<void> {
    return this.file.truncate(length);
  }

  async size(): Promise<number> {
    return (await this.file.stat()).size;
  }

  close(): Promise<void> {
    return this.file.close();
  }
}

function createMemoryDisk(): Partial<Disk> {
  const files = new Map<string, MemoryFile>();
  return {
    list: (path) =>
      Promise.resolve(
        [...files.keys()]
          .filter((name) => name.startsWith(`${path}/`))
          .map((name) => name.slice(path.length + 1)),
      ),
    create: (path) => {
      const file = new MemoryFile();
      files.set(path, file);
      return Promise.resolve(file);
    },
    open: (path) => {
      const file = files.get(path);
      return file === undefined ? Promise.reject(new Error(`no ${path}`)) : Promise.resolve(file);
    },
    remove: (path) => {
      files.delete(path);
      return Promise.resolve();
    },
    syncDirectory: () => Promise.resolve(),
  };
}

const unsyncedDisk: Partial<Disk> = {
  create: async (path) => new UnsyncedFile(await fs.open(path, 'wx+')),
  open: async (path) => new UnsyncedFile(await fs.open(path, 'r+')),
  syncDirectory: () => Promise.resolve(),
};

/** Wraps a file so that each write is split into pieces that are synced one after another. */
function wrapWithPiecewiseSync(file: DiskFile): DiskFile {
  return {
    read: (position, length) => file.read(position, length),
    truncateDurably: (length) => file.truncateDurably(length),
    size: () => file.size(),
    close: () => file.close(),
    writeDurably: async (bytes, position) => {
      const pieces = Math.max(1, Math.round(bytes.length / logBytesPerPut));
      const length = Math.ceil(bytes.length / pieces);
      for (let at = 0; at < bytes.length; at += length)
        await file.writeDurably(bytes.subarray(at, at + length), position + at);
    },
  };
}

/** A copy of the real disk functions, taken before they are replaced. */
const originalDisk: Disk = { ...realDisk };

function createBenchDisk(kind: BenchDiskMode): Disk {
  switch (kind) {
    case 'memory':
      return { ...originalDisk, ...createMemoryDisk() };
    case 'no-sync':
      return { ...originalDisk, ...unsyncedDisk };
    case 'sync-each':
      return {
        ...originalDisk,
        create: async (path) => wrapWithPiecewiseSync(await originalDisk.create(path)),
        open: async (path) => wrapWithPiecewiseSync(await originalDisk.open(path)),
      };
  }
}

const diskMode = process.env['BENCH_DISK'];
if (diskMode === 'memory' || diskMode === 'no-sync' || diskMode === 'sync-each') {
  // The server's Raft log opens its files through `realDisk`.
  Object.assign(realDisk, createBenchDisk(diskMode));
}
