/**
 * Generates random optimistic commits on expanded collections, based on a replica's current state.
 */
import { KeyKind, kindRange, decodeSlotKey } from '../../../storage/index.js';
import type {
  Mutation,
  OptimisticCommit,
} from '../../../src/shard/apply/commands/optimistic-commit.js';
import { isExpired } from '../../../src/shard/apply/state/stored-values.js';
import {
  getCollectionId,
  decodeValue,
  type StoredValue,
} from '../../../src/shard/apply/codecs/value-codec.js';
import type { CollectionType } from '../../../src/shard/values/collection-type.js';
import type { SimRandom } from '../../sim/random.js';
import { parseCollectionType } from '../../../src/shard/values/collection-type.js';
import { bytes } from './command-texts.js';
import { birth, putElement, storeExpanded } from './expanded.js';
import type { Replica } from './replica.js';
import { readAllPairs } from '../../support/engine-pairs.js';

const types: readonly CollectionType[] = ['hash', 'list', 'set', 'zset'];
const names = ['a', 'b\u0000', 'c', 'cc', 'd'];

export class CollectionWork {
  private readonly random: SimRandom;
  private births: number;

  /** `works` counts the earlier jobs, so that their collection ids are not reused. */
  constructor(random: SimRandom, works: number) {
    this.random = random;
    this.births = works * 1000;
  }

  /** Builds a random commit on two keys of the same slot. */
  async plan(replica: Replica, [key, other]: readonly [string, string]): Promise<OptimisticCommit> {
    const [found, beside] = [await valueOf(replica, key), await valueOf(replica, other)];
    const read = [
      { key: bytes(key), revision: found?.revision ?? 0 },
      { key: bytes(other), revision: beside?.revision ?? 0 },
    ];
    const { random } = this;
    if (found === undefined || random.chance(0.15))
      return { readSet: read, writeSet: this.create(key, replica.machine.logTimeMs) };
    const of = getCollectionId(found);
    const kind = random.weighted([
      ['change', 6],
      ['rename', 3],
      ['remove', 1],
      ['expire', 1],
    ] as const);
    if (kind === 'expire') {
      const expiresAtMs = replica.machine.logTimeMs + random.integer(1, 250);
      return { readSet: read, writeSet: [{ kind: 'expiry', key: bytes(key), expiresAtMs }] };
    }
    const removed = { kind: 'remove', key: bytes(key) } as const;
    if (kind === 'rename') return { readSet: read, writeSet: [stored(other, found), removed] };
    if (kind === 'remove' || of === undefined) return { readSet: read, writeSet: [removed] };
    const changes = await this.changes(replica, of, parseCollectionType(found.type ?? 'hash'));
    return { readSet: read, writeSet: [...changes, stored(key, found)] };
  }

  private create(key: string, nowMs: number): readonly Mutation[] {
    const { random } = this;
    const of = birth(++this.births);
    const type = random.pick(types) ?? 'hash';
    const own = names.filter(() => random.chance(0.6));
    const expiresAtMs = random.chance(0.3) ? nowMs + random.integer(1, 250) : 0;
    const puts = own.map((name) => putElement(of, type, [name, this.content()]));
    return [...puts, storeExpanded(key, type, { of, expiresAtMs })];
  }

  /** Builds mutations that add some elements and remove an existing one. */
  private async changes(
    replica: Replica,
    of: Uint8Array,
    type: CollectionType,
  ): Promise<readonly Mutation[]> {
    const { random } = this;
    const taken = random.chance(0.5) ? random.pick(await elementsOf(replica, of)) : undefined;
    const puts = names
      .filter(() => random.chance(0.3))
      .map((name) => putElement(of, type, [name, this.content()]))
      .filter(({ key }) => taken === undefined || Buffer.compare(key, taken) !== 0);
    return taken === undefined ? puts : [...puts, { kind: 'take', key: taken }];
  }

  private content(): string {
    return String(this.random.integer(-9, 9));
  }
}

function stored(
  key: string,
  { type, isExpanded, bytes: value, expiresAtMs }: StoredValue,
): Mutation {
  return {
    kind: 'store',
    key: bytes(key),
    type: type && parseCollectionType(type),
    isExpanded,
    value,
    expiresAtMs,
  };
}

async function valueOf(
  { engine, machine }: Replica,
  key: string,
): Promise<StoredValue | undefined> {
  const [found] = await engine.getMany([
    machine.valueKey(machine.findSlot(bytes(key)), bytes(key)),
  ]);
  const value = found && decodeValue(found);
  return value === undefined || isExpired(value, machine.logTimeMs) ? undefined : value;
}

/** Returns the element keys of a collection, from whichever slot holds it. */
async function elementsOf(
  { engine, prefix, machine }: Replica,
  of: Uint8Array,
): Promise<readonly Uint8Array[]> {
  const found: Uint8Array[] = [];
  for (const [slot, { instance }] of machine.servedSlots()) {
    const range = kindRange(prefix, { slot, instance }, KeyKind.element, of);
    for (const { key } of await readAllPairs(engine, range)) found.push(decodeSlotKey(key).userKey);
  }
  return found;
}
