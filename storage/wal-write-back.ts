/**
 * Writes RocksDB's write-ahead log (WAL) to disk in the thread pool. The binding can sync only on
 * the event loop, which then waits for all unsynced data: hundreds of milliseconds on a busy disk.
 * After a write-back, that sync has little left to do. Durability still depends only on that sync.
 */
import { open, readdir } from 'node:fs/promises';
import { join } from 'node:path';

/**
 * These errors only skip the write-back, because RocksDB's own sync follows it. RocksDB may have
 * deleted a listed file, or the process may be out of file descriptors.
 */
const harmlessCodes: ReadonlySet<string | undefined> = new Set(['ENOENT', 'EMFILE', 'ENFILE']);

function ignoreIfHarmless(error: NodeJS.ErrnoException): undefined {
  if (!harmlessCodes.has(error.code)) throw error;
  return undefined;
}

/** Calls fdatasync on each WAL file in RocksDB's directory. Rejects if the disk reports an error. */
export async function writeBackWal(directory: string): Promise<void> {
  const names = (await readdir(directory).catch(ignoreIfHarmless)) ?? [];
  for (const name of names.filter((each) => each.endsWith('.log'))) {
    const file = await open(join(directory, name), 'r').catch(ignoreIfHarmless);
    try {
      await file?.datasync();
    } finally {
      await file?.close();
    }
  }
}
