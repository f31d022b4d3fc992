/**
 * Increments counters. An increment that the client retries after a failure must be applied exactly
 * once.
 */
import type { Random } from '../random.js';
import { encodeUtf8, KeyPool, decodeUtf8, type Actor, type Workload } from './workload.js';

/**
 * Abstracts how a counter is written and read, so that the workload also runs with Redis commands.
 */
export interface CounterOperations {
  readonly name: string;
  add(actor: Actor, key: string, value: number): Promise<number>;
  read(actor: Actor, key: string): Promise<number | null>;
}

const grpcCounterOperations: CounterOperations = {
  name: 'counter',
  add: async ({ kv }, key, delta) => (await kv.increment({ key: encodeUtf8(key), delta })).value,
  read: async ({ kv, level }, key) => {
    const { kv: found } = await kv.get({ key: encodeUtf8(key), level });
    return found ? Number(decodeUtf8(found.value)) : null;
  },
};

export class CounterWorkload implements Workload {
  private readonly keyPool: KeyPool;
  private readonly counterOperations: CounterOperations;

  constructor(random: Random, activeKeyCount: number, calls = grpcCounterOperations) {
    this.counterOperations = calls;
    this.keyPool = new KeyPool(calls.name, random, activeKeyCount);
  }

  get keys(): readonly string[] {
    return this.keyPool.used;
  }

  /** Executes and records one random read or increment. */
  async step(actor: Actor): Promise<void> {
    const key = this.keyPool.pickKey(actor.random);
    if (actor.random.chance(0.3)) {
      await this.readBack(actor, key);
      return;
    }
    const value = actor.random.integer(1, 9);
    await actor.record({ op: 'add', key, value }, () =>
      this.counterOperations.add(actor, key, value),
    );
  }

  /** Reads the counter and records the read in the history. Returns false if it failed. */
  async readBack(actor: Actor, key: string): Promise<boolean> {
    const read = await actor.record({ op: 'read', key }, () =>
      this.counterOperations.read(actor, key),
    );
    return read !== undefined;
  }
}
