/** Overwrites keys in one slot while paginated scans read them. A scan must not miss a key. */
import type { Random } from '../random.js';
import { scanPrefix } from './scanning.js';
import { encodeUtf8, KeyPool, decodeUtf8, type Actor, type Workload } from './workload.js';

const keysPerScan = 120;

export class ScanWorkload implements Workload {
  private readonly keyPool: KeyPool;
  private nextValue = 1;

  constructor(random: Random, activeKeyCount: number) {
    this.keyPool = new KeyPool('scan', random, activeKeyCount);
  }

  get keys(): readonly string[] {
    return this.keyPool.used;
  }

  /** Executes and records one random scan or write. */
  async step(actor: Actor): Promise<void> {
    const tag = this.keyPool.pickKey(actor.random);
    if (actor.random.chance(0.2)) {
      await this.readBack(actor, tag);
      return;
    }
    const key = `{${tag}}${actor.random.integer(1, keysPerScan)}`;
    const value = this.nextValue++;
    await actor.record({ op: 'write', key, value }, async () => {
      await actor.kv.put({ key: encodeUtf8(key), value: encodeUtf8(String(value)) });
    });
  }

  /** Scans the keys with this hash tag and records the scan. Returns false if it failed. */
  async readBack(actor: Actor, tag: string): Promise<boolean> {
    const read = await actor.record({ op: 'scan', key: tag }, async () => {
      const found = await scanPrefix(actor, `{${tag}}`);
      return found.map((kv) => [decodeUtf8(kv.key), Number(decodeUtf8(kv.value))]);
    });
    return read !== undefined;
  }
}
