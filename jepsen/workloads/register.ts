/** Writes, reads and compare-and-swaps registers. */
import type { Random } from '../random.js';
import { encodeUtf8, KeyPool, decodeUtf8, type Actor, type Workload } from './workload.js';

export class RegisterWorkload implements Workload {
  private readonly keyPool: KeyPool;
  private nextValue = 1;
  /**
   * The last value seen for each key. A compare-and-swap expects this value, so that it often
   * succeeds.
   */
  private readonly lastSeenValues = new Map<string, number>();

  constructor(random: Random, activeKeyCount: number) {
    this.keyPool = new KeyPool('register', random, activeKeyCount);
  }

  get keys(): readonly string[] {
    return this.keyPool.used;
  }

  /** Executes and records one random read, write or compare-and-swap. */
  async step(actor: Actor): Promise<void> {
    const key = this.keyPool.pickKey(actor.random);
    const expected = this.lastSeenValues.get(key);
    if (actor.random.chance(0.45)) await this.readBack(actor, key);
    else if (expected === undefined || actor.random.chance(0.5)) await this.write(actor, key);
    else await this.compareAndSwap(actor, key, expected);
  }

  /** Reads the register and records the read in the history. Returns false if it failed. */
  async readBack(actor: Actor, key: string): Promise<boolean> {
    const read = await actor.record({ op: 'read', key }, async () => {
      const { kv } = await actor.kv.get({ key: encodeUtf8(key), level: actor.level });
      return kv ? Number(decodeUtf8(kv.value)) : null;
    });
    if (typeof read === 'number') this.lastSeenValues.set(key, read);
    return read !== undefined;
  }

  private async write(actor: Actor, key: string): Promise<void> {
    const value = this.nextValue++;
    await actor.record({ op: 'write', key, value }, async () => {
      await actor.kv.put({ key: encodeUtf8(key), value: encodeUtf8(String(value)) });
      this.lastSeenValues.set(key, value);
    });
  }

  private async compareAndSwap(actor: Actor, key: string, expected: number): Promise<void> {
    const value = this.nextValue++;
    const name = encodeUtf8(key);
    await actor.record({ op: 'cas', key, value, expected }, async () => {
      const { succeeded } = await actor.kv.txn({
        compare: [{ key: name, value: encodeUtf8(String(expected)) }],
        then: [{ put: { key: name, value: encodeUtf8(String(value)) } }],
      });
      if (succeeded) this.lastSeenValues.set(key, value);
      return succeeded;
    });
  }
}
