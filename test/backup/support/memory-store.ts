/**
 * An in-memory backup store that records its reads. It uses the freedoms of `BackupStore`, at random from
 * a seed (D544): calls overtake each other, and a listing is neither sorted nor atomic.
 */
import type { BackupStore } from '../../../src/backup/stores/store.js';
import { SimRandom } from '../../sim/random.js';

/** A call waits for up to this many microtasks before it takes effect, and again afterwards. */
const delayMax = 8;

export class InjectedStoreFailure extends Error {}

export class MemoryStore implements BackupStore {
  readonly name = 'memory';
  readonly files = new Map<string, Buffer>();
  /** The length in bytes of each read from a pack. */
  packReads: number[] = [];
  /** The share of calls that fail. Half of them have taken effect. */
  failureShare = 0;
  private readonly random: SimRandom;

  constructor(seed = 1) {
    this.random = new SimRandom(seed);
  }

  async list(folder: string): Promise<ReadonlyMap<string, number>> {
    const prefix = folder === '' ? '' : `${folder}/`;
    const paths = [...this.files.keys()].filter((path) => path.startsWith(prefix));
    return this.run(() => {
      const entries = new Map<string, number>();
      for (const path of this.random.shuffled(paths)) {
        const [name, bytes] = [
          path.slice(prefix.length).replace(/\/.*/, '/'),
          this.files.get(path),
        ];
        if (bytes !== undefined) entries.set(name, bytes.length);
      }
      return entries;
    });
  }

  read(
    path: string,
    { from, length } = { from: 0, length: Infinity },
  ): Promise<Buffer | undefined> {
    return this.run(() => {
      const bytes = this.files.get(path)?.subarray(from, from + length);
      if (path.startsWith('data/')) this.packReads.push(bytes?.byteLength ?? 0);
      return bytes && Buffer.from(bytes);
    });
  }

  /** This store keeps no times, so leases go by the clock of the repository. */
  measureAgeMs(): Promise<number | undefined> {
    return Promise.resolve(undefined);
  }

  write(path: string, bytes: Uint8Array): Promise<void> {
    return this.run(() => {
      this.files.set(path, Buffer.from(bytes));
    });
  }

  create(path: string, bytes: Uint8Array): Promise<boolean> {
    return this.run(() => {
      const stored = this.files.get(path) ?? Buffer.from(bytes);
      this.files.set(path, stored);
      return stored.equals(bytes);
    });
  }

  remove(path: string): Promise<void> {
    return this.run(() => {
      this.files.delete(path);
    });
  }

  copy(from: string, to: string): void {
    this.files.set(to, this.files.get(from) ?? Buffer.alloc(0));
  }

  private async run<T>(takeEffect: () => T): Promise<T> {
    await this.delayOrFail();
    const result = takeEffect();
    await this.delayOrFail();
    return result;
  }

  private async delayOrFail(): Promise<void> {
    for (let left = this.random.integer(0, delayMax); left > 0; left--) await Promise.resolve();
    if (this.random.chance(this.failureShare / 2)) throw new InjectedStoreFailure();
  }
}
