/**
 * Models a set as keys in one slot. Each element is written once, and a scan reads the whole set.
 */
import type { Random } from '../random.js';
import { scanPrefix } from './scanning.js';
import { encodeUtf8, KeyPool, decodeUtf8, type Actor, type Workload } from './workload.js';

export class SetWorkload implements Workload {
  private readonly keyPool: KeyPool;
  private nextElement = 1;

  constructor(random: Random, activeKeyCount: number) {
    this.keyPool = new KeyPool('set', random, activeKeyCount);
  }

  get keys(): readonly string[] {
    return this.keyPool.used;
  }

  /** Executes and records one random read or insertion. */
  async step(actor: Actor): Promise<void> {
    const key = this.keyPool.pickKey(actor.random);
    if (actor.random.chance(0.15)) {
      await this.readBack(actor, key);
      return;
    }
    const value = this.nextElement++;
    await actor.record({ op: 'add', key, value }, async () => {
      await actor.kv.put({ key: encodeUtf8(`{${key}}${value}`), value: encodeUtf8('') });
    });
  }

  /** Reads the set and records the read in the history. Returns false if it failed. */
  async readBack(actor: Actor, key: string): Promise<boolean> {
    const prefix = `{${key}}`;
    const read = await actor.record({ op: 'read', key }, async () => {
      const found = await scanPrefix(actor, prefix);
      return found.map((kv) => Number(decodeUtf8(kv.key).slice(prefix.length)));
    });
    return read !== undefined;
  }
}
