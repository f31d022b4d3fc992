/**
 * Keeps the sample of deleted keys in a file beside RocksDB's own, because tombstones outlast a restart.
 * The file is a sequence of keys, each after its length as u16. It needs neither a sync nor a checksum,
 * because the sample affects only speed: whatever a damaged file holds is a usable sample.
 */
import { readFile, rename, writeFile } from 'node:fs/promises';
import { join } from 'node:path';

export class SampleFile {
  /** The number of failed reads and writes, which the engine reports with its statistics. */
  failures = 0;
  private readonly path: string;
  private writesEnded: Promise<void> = Promise.resolve();
  /**
   * These keys are written next. A later call of `write` replaces them, so that at most one write
   * waits.
   */
  private waitingKeys: Iterable<string> | undefined;

  constructor(directory: string) {
    this.path = join(directory, 'tombstone-samples');
  }

  /** Returns the stored keys as Latin-1 strings, or none if the file is missing or unreadable. */
  async read(): Promise<readonly string[]> {
    const bytes = await readFile(this.path).catch((error: NodeJS.ErrnoException) => {
      if (error.code !== 'ENOENT') this.failures++;
      return Buffer.alloc(0);
    });
    const keys: string[] = [];
    for (let at = 0; at + 2 < bytes.length;) {
      const end = at + 2 + bytes.readUInt16BE(at);
      keys.push(bytes.toString('latin1', at + 2, end));
      at = end;
    }
    return keys;
  }

  /** Replaces the file's keys in the background. */
  write(keys: Iterable<string>): void {
    if (this.waitingKeys === undefined)
      this.writesEnded = this.writesEnded.then(() => this.writeWaitingKeys());
    this.waitingKeys = keys;
  }

  /** Resolves when all writes have ended. */
  close(): Promise<void> {
    return this.writesEnded;
  }

  private async writeWaitingKeys(): Promise<void> {
    const encode = (key: string): string =>
      String.fromCharCode(key.length >> 8, key.length & 0xff) + key;
    const text = Array.from(this.waitingKeys ?? [], encode).join('');
    this.waitingKeys = undefined;
    await writeFile(`${this.path}.new`, text, 'latin1')
      .then(() => rename(`${this.path}.new`, this.path))
      .catch(() => this.failures++);
  }
}
