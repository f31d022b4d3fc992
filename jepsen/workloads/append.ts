/**
 * Appends unique elements to lists with read and compare-and-swap. Unlike an overwritten register,
 * a list reveals every write that was lost, duplicated or rolled back.
 */
import type { Random } from '../random.js';
import { NotAppliedError } from '../../src/testing/history/recorder.js';
import { encodeUtf8, KeyPool, decodeUtf8, type Actor, type Workload } from './workload.js';

const casConflictsMax = 16;

/** Abstracts how a list is written and read, so that the workload also runs with Redis commands. */
export interface ListOperations {
  readonly name: string;
  append(actor: Actor, key: string, element: number): Promise<undefined>;
  read(actor: Actor, key: string): Promise<readonly number[]>;
}

export class AppendWorkload implements Workload {
  private readonly keyPool: KeyPool;
  private readonly listOperations: ListOperations;
  private nextElement = 1;

  constructor(random: Random, activeKeyCount: number, calls: ListOperations = casListOperations) {
    this.listOperations = calls;
    this.keyPool = new KeyPool(calls.name, random, activeKeyCount);
  }

  get keys(): readonly string[] {
    return this.keyPool.used;
  }

  /** Executes and records one random read or append. */
  async step(actor: Actor): Promise<void> {
    const key = this.keyPool.pickKey(actor.random);
    if (actor.random.chance(0.4)) {
      await this.readBack(actor, key);
      return;
    }
    const value = this.nextElement++;
    await actor.record({ op: 'append', key, value }, () =>
      this.listOperations.append(actor, key, value),
    );
  }

  /** Reads the list and records the read in the history. Returns false if it failed. */
  async readBack(actor: Actor, key: string): Promise<boolean> {
    const read = await actor.record({ op: 'read', key }, () =>
      this.listOperations.read(actor, key),
    );
    return read !== undefined;
  }
}

/**
 * Appends by compare-and-swap. It retries only after a conflict, which proves that the write was
 * not applied.
 */
async function appendElement(
  { kv, level }: Actor,
  key: string,
  element: number,
): Promise<undefined> {
  for (let conflicts = 0; conflicts < casConflictsMax; conflicts++) {
    const before = await readValue({ kv, level }, key);
    const list = before === undefined ? [] : decodeList(before.value);
    const put = await kv.put({
      key: encodeUtf8(key),
      value: encodeUtf8([...list, element].join(',')),
      ...(before === undefined ? { ifAbsent: true } : { ifRevision: before.revision }),
    });
    if (put.applied) return undefined;
  }
  throw new NotAppliedError(`${casConflictsMax} other appends came first`);
}

async function readValue(
  { kv, level }: Pick<Actor, 'kv' | 'level'>,
  key: string,
): Promise<{ value: Uint8Array; revision: number } | undefined> {
  try {
    return (await kv.get({ key: encodeUtf8(key), level })).kv ?? undefined;
  } catch (error) {
    // The read comes before the write, so the append has certainly had no effect.
    throw new NotAppliedError(`could not be read: ${String(error)}`);
  }
}

function decodeList(value: Uint8Array): readonly number[] {
  return decodeUtf8(value).split(',').map(Number);
}

const casListOperations: ListOperations = {
  name: 'append',
  append: appendElement,
  read: async ({ kv, level }, key) => {
    const { kv: found } = await kv.get({ key: encodeUtf8(key), level });
    return found ? decodeList(found.value) : [];
  },
};
