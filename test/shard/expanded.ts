/** Collections with a record for each element, made and changed by runs as a leader would plan them. */
import type { Slot } from '../../src/slots/slot.js';
import { encodeRunsCommand, type Due } from '../../src/shard/apply/command-codec.js';
import type { RunResult } from '../../src/shard/apply/command.js';
import {
  encodeRun,
  type Effect,
  type ElementEffect,
  type Run,
} from '../../src/shard/apply/optimistic-commit.js';
import { GarbageElements } from '../../src/shard/garbage-collector.js';
import type { CollectionType } from '../../src/shard/values/collection-type.js';
import { birthBytes } from '../../src/shard/values/element-codec.js';
import { bytes } from './command-texts.js';
import type { Replica } from './replica.js';

/** Names the life of a collection. */
export function birth(number: number): Buffer {
  const name = Buffer.alloc(birthBytes);
  name.writeUInt32BE(number, birthBytes - 4);
  return name;
}

/** `of`: birth of its collection. A member's score is its content as a number. */
export function putElement(
  of: Uint8Array,
  type: CollectionType,
  [name, content]: readonly [string, string],
): ElementEffect {
  const score = Buffer.alloc(8);
  score.writeDoubleBE(type === 'zset' ? Number(content) : 0);
  return {
    kind: 'put',
    key: elementKey(of, name),
    type,
    content: type === 'zset' ? score : bytes(content),
  };
}

export function takeElement(of: Uint8Array, name: string): ElementEffect {
  return { kind: 'take', key: elementKey(of, name) };
}

function elementKey(of: Uint8Array, name: string): Uint8Array {
  // The hash is the leader's business: replicas take it as it is.
  return Buffer.concat([of, Buffer.alloc(4, name.length), bytes(name)]);
}

export function storeExpanded(
  key: string,
  type: CollectionType,
  { of, expiresAtMs = 0 }: { readonly of: Uint8Array; readonly expiresAtMs?: number },
): Effect {
  const value = Buffer.concat([of, Buffer.alloc(type === 'list' ? 24 : 16)]);
  return { kind: 'store', key: bytes(key), type, isExpanded: true, value, expiresAtMs };
}

/** The work of a leader that has just read these keys. */
export async function runOn(
  replica: Replica,
  keys: readonly string[],
  effects: readonly Effect[],
): Promise<Run> {
  const read = keys.map(async (key) => ({
    key: bytes(key),
    revision: (await replica.get(key))?.revision ?? 0,
  }));
  return { read: await Promise.all(read), effects };
}

export async function perform(
  replica: Replica,
  keys: readonly string[],
  effects: readonly Effect[],
  logTimeMs = 1000,
): Promise<RunResult | undefined> {
  const run = encodeRun(await runOn(replica, keys, effects));
  const [result] = await replica.apply([encodeRunsCommand([run], logTimeMs)]);
  return result?.runs?.[0];
}

/** Makes a collection of these elements under a key. */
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
): Promise<RunResult | undefined> {
  const puts = elements.map((each) => putElement(of, type, each));
  return perform(replica, [key], [...puts, storeExpanded(key, type, { of })]);
}

/** What is due in a slot, as the leader's sweep names it: of each collection that is gone up to `count` elements. */
export async function sweptFrom(
  replica: Replica,
  slot: Slot,
  count: number,
): Promise<readonly Due[]> {
  const { engine, prefix, machine } = replica;
  const place = { slot, instance: machine.slotState(slot).instance };
  const due: Due[] = [];
  const garbage = new GarbageElements({ engine, prefix });
  for (const each of await replica.dueOf(slot)) {
    if (each.kind !== 'garbage') due.push(each);
    else due.push(...(await garbage.remainsOf(each, place, { count, bytes: 1 << 20 })));
  }
  return due;
}
