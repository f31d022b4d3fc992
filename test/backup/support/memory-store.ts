/** An in-memory backup store that records its reads. */
import type { BackupStore } from '../../../src/backup/stores/store.js';

export class MemoryStore implements BackupStore {
  readonly name = 'memory';
  readonly files = new Map<string, Buffer>();
  /** The length in bytes of each read from a pack. */
  packReads: number[] = [];

  list(folder: string): Promise<ReadonlyMap<string, number>> {
    const prefix = folder === '' ? '' : `${folder}/`;
    const entries = [...this.files]
      .filter(([path]) => path.startsWith(prefix))
      .map(
        ([path, { length }]) => [path.slice(prefix.length).replace(/\/.*/, '/'), length] as const,
      );
    return Promise.resolve(new Map(entries));
  }

  read(
    path: string,
    { from, length } = { from: 0, length: Infinity },
  ): Promise<Buffer | undefined> {
    const bytes = this.files.get(path)?.subarray(from, from + length);
    if (path.startsWith('data/')) this.packReads.push(bytes?.byteLength ?? 0);
    return Promise.resolve(bytes);
  }

  write(path: string, bytes: Uint8Array): Promise<void> {
    this.files.set(path, Buffer.from(bytes));
    return Promise.resolve();
  }

  remove(path: string): Promise<void> {
    this.files.delete(path);
    return Promise.resolve();
  }

  copy(from: string, to: string): void {
    this.files.set(to, this.files.get(from) ?? Buffer.alloc(0));
  }
}
