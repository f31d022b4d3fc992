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
const writerCount = 16;
const attemptsMax = 5;

/** Writes bulk data that makes a shard large. */
export class Ballast {
  /** Counts the acknowledged bytes and the failed writes of `overwrite`. */
  readonly steady = { bytes: 0, failures: 0 };
  private readonly client: QuorateClient;
  private readonly prefix: string;
  private readonly keys: number;

  /** All keys start with `keyPrefix`. A hash tag in the prefix keeps them in one shard. */
  constructor(client: QuorateClient, prefix: string, mib: number) {
    this.client = client;
    this.prefix = prefix;
    this.keys = Math.ceil((mib * MiB) / ballastValueBytes);
  }

  /**
   * Writes every key once, as fast as the cluster allows. Rejects if one write fails
   * `writeAttemptsMax` times.
   */
  async fill(): Promise<void> {
    let next = 0;
    const write = async (): Promise<void> => {
      for (let n = next++; n < this.keys; n = next++)
        for (let attempt = 1; !(await this.put(n)); attempt++)
          if (attempt === attemptsMax)
            throw new Error(`ballast: write ${n} failed ${attempt} times`);
    };
    await Promise.all(Array.from({ length: writerCount }, write));
  }

  /** Overwrites the keys at a steady rate until `signal` aborts. The size of the data stays the same. */
  async overwrite(mibPerSecond: number, signal: AbortSignal): Promise<void> {
    const everyMs = (1000 * ballastValueBytes) / (mibPerSecond * MiB);
    const startMs = performance.now();
    let next = 0;
    const write = async (): Promise<void> => {
      for (let n = next++; !signal.aborted; n = next++) {
        await sleep(Math.max(0, startMs + n * everyMs - performance.now()));
        if (await this.put(n % this.keys)) this.steady.bytes += ballastValueBytes;
        else this.steady.failures++;
      }
    };
    await Promise.all(Array.from({ length: writerCount }, write));
  }

  private async put(n: number): Promise<boolean> {
    const value = randomFillSync(Buffer.alloc(ballastValueBytes), 0, ballastValueBytes / 2);
    try {
      await this.client.put(
        { key: Buffer.from(`${this.prefix}${n}`), value },
        { timeoutMs: 10_000 },
      );
      return true;
    } catch (error) {
      if (error instanceof KvError) return false;
      throw error;
    }
  }
}
