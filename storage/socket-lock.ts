/**
 * Locks a directory without RocksDB's file lock, for platforms that lack RocksDB, and for a database
 * that is too damaged to open.
 *
 * Each contender listens on a Unix socket of its own in the directory, and then connects to all
 * others. Of two contenders, the one that looks later finds the other, so at most one wins. The
 * socket of a dead process refuses connections, so a crash leaves no stale lock.
 */
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { closeSync, existsSync, mkdirSync, openSync, readdirSync, rmSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { join } from 'node:path';
import { createLockedError } from './rocks-errors.js';

/** The longest Unix socket path that all systems accept. Node.js silently truncates longer ones. */
const pathBytesMax = 103;

export interface DirectoryLock {
  close(): Promise<void>;
}

/** Rejects with EngineLocked if another process holds the lock. */
export async function lockWithSocket(directory: string): Promise<DirectoryLock> {
  mkdirSync(directory, { recursive: true });
  const { descriptor, base } = openDirectory(directory);
  const own = `${randomBytes(4).toString('hex')}.lock`;
  const server = createServer((socket) => socket.destroy()).unref();
  const close = async (): Promise<void> => {
    await new Promise((resolve) => server.close(resolve));
    closeSync(descriptor);
  };
  try {
    if (Buffer.byteLength(join(base, own)) > pathBytesMax)
      throw new Error(`${directory} is too long a path to lock: use a shorter --data-directory`);
    await once(server.listen(join(base, own)), 'listening');
    for (const name of listSockets(directory)) {
      if (name === own) continue;
      if (await isListening(join(base, name))) throw createLockedError(directory);
      rmSync(join(directory, name), { force: true });
    }
  } catch (error) {
    await close();
    throw error;
  }
  return { close };
}

/** Rejects with EngineLocked if a process holds the lock, without taking it. */
export async function refuseSocketLock(directory: string): Promise<void> {
  for (const name of existsSync(directory) ? listSockets(directory) : []) {
    const { descriptor, base } = openDirectory(directory);
    const isHeld = await isListening(join(base, name));
    closeSync(descriptor);
    if (isHeld) throw createLockedError(directory);
  }
}

function listSockets(directory: string): readonly string[] {
  return readdirSync(directory).filter((name) => name.endsWith('.lock'));
}

function openDirectory(directory: string): { readonly descriptor: number; readonly base: string } {
  const descriptor = openSync(directory, 'r');
  // On Linux, /proc/self/fd gives every open directory a short path.
  const base = process.platform === 'linux' ? `/proc/self/fd/${descriptor}` : directory;
  return { descriptor, base };
}

/** An error that does not prove the listener's death, such as a full backlog, counts as listening. */
function isListening(path: string): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(path, () => {
      socket.destroy();
      resolve(true);
    });
    socket.on('error', ({ code }: NodeJS.ErrnoException) => {
      resolve(code !== 'ECONNREFUSED' && code !== 'ENOENT');
    });
  });
}
