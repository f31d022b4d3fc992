/**
 * Writes bulk data that no checker reads, to make a shard large and keep its log growing. The
 * catch-up benchmark also uses this class.
 */
import { randomFillSync } from 'node:crypto';
import { KvError, type QuorateClient } from '../src/client/index.js';
import { sleep } from './shell.js';

const MiB = 1024 * 1024;
/**
 * The size of each bulk value. Large values fill a shard quickly. Half of each value is random, so
 * that the storage engine compresses it to half its size.
 */
export const ballastValueBytes = 32 * 1024;
const concurrentWriterCount = 16;
const writeAttemptsMax = 5;

/** Writes bulk data that makes a shard large. */
export class Ballast {
  /** Counts the acknowledged bytes and the failed writes of `overwrite`. */
  readonly steady = { bytes: 0, failures: 0 };
  private readonly client: QuorateClient;
  private readonly keyPrefix: string;
  private readonly keyCount: number;

  /** All keys start with `keyPrefix`. A hash tag in the prefix keeps them in one shard. */
  constructor(client: QuorateClient, prefix: string, mib: number) {
    this.client = client;
    this.keyPrefix = prefix;
    this.keyCount = Math.ceil((mib * MiB) / ballastValueBytes);
  }

  /**
   * Writes every key once, as fast as the cluster allows. Rejects if one write fails
   * `writeAttemptsMax` times.
   */
  async fill(): Promise<void> {
    let next = 0;
    const write = async (): Promise<void> => {
      for (let n = next++; n < this.keyCount; n = next++)
        for (let attempt = 1; !(await this.tryPutKey(n)); attempt++)
          if (attempt === writeAttemptsMax)
            throw new Error(`ballast: write ${n} failed ${attempt} times`);
    };
    await Promise.all(Array.from({ length: concurrentWriterCount }, write));
  }

  /** Overwrites the keys at a steady rate until `signal` aborts. The size of the data stays the same. */
  async overwrite(mibPerSecond: number, signal: AbortSignal): Promise<void> {
    const everyMs = (1000 * ballastValueBytes) / (mibPerSecond * MiB);
    const startMs = performance.now();
    let next = 0;
    const write = async (): Promise<void> => {
      for (let n = next++; !signal.aborted; n = next++) {
        await sleep(Math.max(0, startMs + n * everyMs - performance.now()));
        if (await this.tryPutKey(n % this.keyCount)) this.steady.bytes += ballastValueBytes;
        else this.steady.failures++;
      }
    };
    await Promise.all(Array.from({ length: concurrentWriterCount }, write));
  }

  private async tryPutKey(n: number): Promise<boolean> {
    const value = randomFillSync(Buffer.alloc(ballastValueBytes), 0, ballastValueBytes / 2);
    try {
      await this.client.put(
        { key: Buffer.from(`${this.keyPrefix}${n}`), value },
        { timeoutMs: 10_000 },
      );
      return true;
    } catch (error) {
      if (error instanceof KvError) return false;
      throw error;
    }
  }
}
