/** Writes, reads and compare-and-swaps registers. */
import type { Random } from '../random.js';
import { encodeUtf8, KeyPool, decodeUtf8, type Actor, type Workload } from './workload.js';

export class RegisterWorkload implements Workload {
  private readonly supply: KeyPool;
  private next = 1;
  /**
   * The last value seen for each key. A compare-and-swap expects this value, so that it often
   * succeeds.
   */
  private readonly seen = new Map<string, number>();

  constructor(random: Random, width: number) {
    this.supply = new KeyPool('register', random, width);
  }

  get keys(): readonly string[] {
    return this.supply.used;
  }

  /** Executes and records one random read, write or compare-and-swap. */
  async step(actor: Actor): Promise<void> {
    const key = this.supply.take(actor.random);
    const expected = this.seen.get(key);
    if (actor.random.chance(0.45)) await this.readBack(actor, key);
    else if (expected === undefined || actor.random.chance(0.5)) await this.write(actor, key);
    else await this.swap(actor, key, expected);
  }

  /** Reads the register and records the read in the history. Returns false if it failed. */
  async readBack(actor: Actor, key: string): Promise<boolean> {
    const read = await actor.record({ op: 'read', key }, async () => {
      const { kv } = await actor.kv.get({ key: encodeUtf8(key), level: actor.level });
      return kv ? Number(decodeUtf8(kv.value)) : null;
    });
    if (typeof read === 'number') this.seen.set(key, read);
    return read !== undefined;
  }

  private async write(actor: Actor, key: string): Promise<void> {
    const value = this.next++;
    await actor.record({ op: 'write', key, value }, async () => {
      await actor.kv.put({ key: encodeUtf8(key), value: encodeUtf8(String(value)) });
      this.seen.set(key, value);
    });
  }

  private async swap(actor: Actor, key: string, expected: number): Promise<void> {
    const value = this.next++;
    const name = encodeUtf8(key);
    await actor.record({ op: 'cas', key, value, expected }, async () => {
      const { succeeded } = await actor.kv.txn({
        compare: [{ key: name, value: encodeUtf8(String(expected)) }],
        then: [{ put: { key: name, value: encodeUtf8(String(value)) } }],
      });
      if (succeeded) this.seen.set(key, value);
      return succeeded;
    });
  }
}
