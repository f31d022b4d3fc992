/**
 * Helpers that create and modify expanded collections (one record per element) with optimistic
 * commits, as a leader would.
 */
import type { Slot } from '../../../src/slots/slot.js';
import {
  encodeCommitsCommand,
  type DueRecord,
} from '../../../src/shard/apply/codecs/command-codec.js';
import type { CommitResult } from '../../../src/shard/apply/command.js';
import {
  encodeCommit,
  type Mutation,
  type ElementMutation,
  type OptimisticCommit,
} from '../../../src/shard/apply/commands/optimistic-commit.js';
import { GarbageCollector } from '../../../src/shard/expiry/garbage-collector.js';
import type { CollectionType } from '../../../src/shard/values/collection-type.js';
import { collectionIdBytes } from '../../../src/shard/values/element-codec.js';
import { bytes } from './command-texts.js';
import type { Replica } from './replica.js';

/** Builds a collection id from a number. */
export function birth(number: number): Buffer {
  const name = Buffer.alloc(collectionIdBytes);
  name.writeUInt32BE(number, collectionIdBytes - 4);
  return name;
}

/**
 * Builds a mutation that stores an element in the collection with id `of`. The score of a
 * sorted-set member is its content parsed as a number.
 */
export function putElement(
  of: Uint8Array,
  type: CollectionType,
  [name, content]: readonly [string, string],
): ElementMutation {
  const score = Buffer.alloc(8);
  score.writeDoubleBE(type === 'zset' ? Number(content) : 0);
  return {
    kind: 'put',
    key: elementKey(of, name),
    type,
    content: type === 'zset' ? score : bytes(content),
  };
}

export function takeElement(of: Uint8Array, name: string): ElementMutation {
  return { kind: 'take', key: elementKey(of, name) };
}

function elementKey(of: Uint8Array, name: string): Uint8Array {
  // Any hash will do: only the leader computes it, and replicas do not verify it.
  return Buffer.concat([of, Buffer.alloc(4, name.length), bytes(name)]);
}

export function storeExpanded(
  key: string,
  type: CollectionType,
  { of, expiresAtMs = 0 }: { readonly of: Uint8Array; readonly expiresAtMs?: number },
): Mutation {
  const value = Buffer.concat([of, Buffer.alloc(type === 'list' ? 24 : 16)]);
  return { kind: 'store', key: bytes(key), type, isExpanded: true, value, expiresAtMs };
}

/** Builds an optimistic commit whose read set is the current state of these keys. */
export async function runOn(
  replica: Replica,
  keys: readonly string[],
  effects: readonly Mutation[],
): Promise<OptimisticCommit> {
  const read = keys.map(async (key) => ({
    key: bytes(key),
    revision: (await replica.get(key))?.revision ?? 0,
  }));
  return { readSet: await Promise.all(read), writeSet: effects };
}

export async function perform(
  replica: Replica,
  keys: readonly string[],
  effects: readonly Mutation[],
  logTimeMs = 1000,
): Promise<CommitResult | undefined> {
  const run = encodeCommit(await runOn(replica, keys, effects));
  const [result] = await replica.apply([encodeCommitsCommand([run], logTimeMs)]);
  return result?.commitResults?.[0];
}

/** Creates a collection with these elements under a key. */
export function create(
  replica: Replica,
  key: string,
  {
    type,
    of,
    elements,
  }: {
    readonly type: CollectionType;
    readonly of: Uint8Array;
    readonly elements: readonly (readonly [string, string])[];
  },
): Promise<CommitResult | undefined> {
  const puts = elements.map((each) => putElement(of, type, each));
  return perform(replica, [key], [...puts, storeExpanded(key, type, { of })]);
}

/**
 * Lists a slot's due records as the leader's sweep would, with up to `count` elements of each
 * deleted collection.
 */
export async function sweptFrom(
  replica: Replica,
  slot: Slot,
  count: number,
): Promise<readonly DueRecord[]> {
  const { engine, prefix, machine } = replica;
  const place = { slot, instance: machine.slotState(slot).instance };
  const due: DueRecord[] = [];
  const garbage = new GarbageCollector({ engine, prefix });
  for (const each of await replica.dueOf(slot)) {
    if (each.kind !== 'garbage') due.push(each);
    else due.push(...(await garbage.listRemovable(each, place, { count, bytes: 1 << 20 })));
  }
  return due;
}
