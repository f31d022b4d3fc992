/**
 * The disk interface of the Raft log, and its implementation on `node:fs`. Tests substitute a simulated disk
 * that loses, tears and corrupts writes.
 *
 * Writes run in the thread pool. On the event loop they would take 5 to 10 % less CPU time, but a slow disk would
 * then block heartbeats and reads.
 *
 * Every failure rejects, and the log treats it as fatal. After a failed sync the disk contents are unknown,
 * and a retry may falsely report success (fsyncgate).
 */
import * as fs from 'node:fs';
import { dirname } from 'node:path';

/** An open file. Positions and lengths are bytes. */
export interface DiskFile {
  /** Reads `length` bytes from `position`, or fewer at the end of the file. */
  read(position: number, length: number): Promise<Buffer>;
  /**
   * Writes `bytes` at `position` and syncs them and the size that they need, but no other change of the file.
   * Until this resolves, any subset of the bytes may be on disk, and the caller must not modify them.
   */
  writeDurably(bytes: Uint8Array, position: number): Promise<void>;
  /** Truncates the file to `length` and syncs it. A crash may leave the new size visible but not durable. */
  truncateDurably(length: number): Promise<void>;
  size(): Promise<number>;
  close(): Promise<void>;
}

/** The file system operations that the Raft log needs. */
export interface Disk {
  /** Creates the directory if it is missing and syncs its parent. The parent must exist. */
  makeDirectory(path: string): Promise<void>;
  /** Lists the names in a directory, in no particular order. */
  list(path: string): Promise<readonly string[]>;
  /** Creates an empty file, and rejects if it exists. The name is durable only after `syncDirectory`. */
  create(path: string): Promise<DiskFile>;
  /** Opens an existing file for reading and writing. */
  open(path: string): Promise<DiskFile>;
  /** Unlinks a file, durably after `syncDirectory`. Open handles stay usable. */
  remove(path: string): Promise<void>;
  /** Makes creations and removals in this directory durable. */
  syncDirectory(path: string): Promise<void>;
}

/**
 * On Linux, an O_DSYNC write is as durable as write plus fdatasync, but needs one thread-pool call instead of
 * two: 0.16 ms instead of 0.24 ms for 300 bytes (p99 0.30 instead of 0.47). On macOS the flag guarantees
 * less, so both calls are made.
 */
const usesDsyncFlag = process.platform === 'linux' && fs.constants.O_DSYNC !== undefined;
const openFlags = fs.constants.O_RDWR | (usesDsyncFlag ? fs.constants.O_DSYNC : 0);

/** The maximum size of one read call; libuv accepts lengths up to 2^31 - 1. */
const readBytesMax = 2 ** 30;

/** Wraps a node:fs callback in a Promise, without the overhead of fs/promises. */
function promiseFromCallback<T>(
  start: (done: (error: Error | null, value: T) => void) => void,
): Promise<T> {
  return new Promise((resolve, reject) => {
    start((error, value) => {
      if (error === null) resolve(value);
      else reject(error);
    });
  });
}

function promiseFromVoidCallback(
  start: (done: (error: Error | null) => void) => void,
): Promise<void> {
  return new Promise((resolve, reject) => {
    start((error) => {
      if (error === null) resolve();
      else reject(error);
    });
  });
}

class RealFile implements DiskFile {
  private readonly descriptor: number;

  constructor(descriptor: number) {
    this.descriptor = descriptor;
  }

  async read(position: number, length: number): Promise<Buffer> {
    const bytes = Buffer.allocUnsafeSlow(length);
    let filled = 0;
    while (filled < length) {
      const wanted = Math.min(length - filled, readBytesMax);
      const count = await promiseFromCallback<number>((done) => {
        fs.read(this.descriptor, bytes, filled, wanted, position + filled, done);
      });
      if (count === 0) return bytes.subarray(0, filled);
      filled += count;
    }
    return bytes;
  }

  async writeDurably(bytes: Uint8Array, position: number): Promise<void> {
    let written = 0;
    // Continue after a short write. If there is an error such as a full disk, the next call reports it.
    while (written < bytes.length) {
      written += await promiseFromCallback<number>((done) => {
        fs.write(this.descriptor, bytes, written, bytes.length - written, position + written, done);
      });
    }
    if (!usesDsyncFlag) {
      await promiseFromVoidCallback((done) => {
        fs.fdatasync(this.descriptor, done);
      });
    }
  }

  async truncateDurably(length: number): Promise<void> {
    await promiseFromVoidCallback((done) => {
      fs.ftruncate(this.descriptor, length, done);
    });
    await promiseFromVoidCallback((done) => {
      fs.fsync(this.descriptor, done);
    });
  }

  async size(): Promise<number> {
    return (
      await promiseFromCallback<fs.Stats>((done) => {
        fs.fstat(this.descriptor, done);
      })
    ).size;
  }

  close(): Promise<void> {
    return promiseFromVoidCallback((done) => {
      fs.close(this.descriptor, done);
    });
  }
}

async function openFile(path: string, flags: number): Promise<DiskFile> {
  return new RealFile(
    await promiseFromCallback<number>((done) => {
      fs.open(path, flags, 0o640, done);
    }),
  );
}

async function syncDirectory(path: string): Promise<void> {
  const directory = await fs.promises.open(path, 'r');
  try {
    await directory.sync();
  } finally {
    await directory.close();
  }
}

/** The file system of this machine. */
export const realDisk: Disk = {
  async makeDirectory(path) {
    try {
      await fs.promises.mkdir(path);
    } catch (error) {
      if (!(error instanceof Error && 'code' in error && error.code === 'EEXIST')) throw error;
    }
    await syncDirectory(dirname(path));
  },
  list: (path) => fs.promises.readdir(path),
  create: (path) => openFile(path, openFlags | fs.constants.O_CREAT | fs.constants.O_EXCL),
  open: (path) => openFile(path, openFlags),
  remove: (path) => fs.promises.unlink(path),
  syncDirectory,
};
