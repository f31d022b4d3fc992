/** What planned work has changed, as effects for the log. */
import { MiB } from '../../bytes.js';
import type { Effect, ElementEffect } from '../apply/optimistic-commit.js';
import { encodeHead } from '../values/collections.js';
import { birthBytes } from '../values/element-codec.js';
import type { Keyspace } from '../values/keyspace.js';
import { changedElementsMax, tooMuch, type CollectionValue } from '../values/collection-value.js';

/** A collection within these is one record: quick to read and to delete. Once it has grown, it stays as it is. */
const [packedLengthMax, packedBytesMax] = [128, 2048];
/** What changes in one run, unless it is one value. */
const bytesMax = 4 * MiB;
/** What comes with a value, for example the head of its collection. */
const smallBytes = 1024;
const noBytes = new Uint8Array();

export function effectsOf(keyspace: Keyspace, level: number): readonly Effect[] {
  return [...keyspace.changes()].flatMap((change): readonly Effect[] => {
    if (change.kind === 'remove') return removalOf(change.key, change.isTransient);
    if (change.kind === 'expiry') return [change];
    const { value, expiresAtMs } = change.held;
    const store = { kind: 'store' as const, key: change.key, expiresAtMs };
    if (Buffer.isBuffer(value)) return [{ type: undefined, value, ...store }];
    const { type } = value;
    if (isPacked(value)) return [{ type, value: value.encode(), ...store }];
    const birth = value.stored?.birth ?? newBirth(keyspace);
    const head: Effect = {
      type,
      isExpanded: true,
      value: encodeHead(birth, value, level),
      ...store,
    };
    return [head, ...elementEffects(value, birth)];
  });
}

/** A value that came and went within the run is logged too, as an empty string, so that WATCH notices it (rule D67). */
function removalOf(key: Uint8Array, isTransient: boolean): readonly Effect[] {
  const removal: Effect = { kind: 'remove', key };
  if (!isTransient) return [removal];
  return [{ kind: 'store', key, type: undefined, value: noBytes, expiresAtMs: 0 }, removal];
}

function isPacked({ stored, size, byteLength }: CollectionValue): boolean {
  return stored === undefined && size <= packedLengthMax && byteLength <= packedBytesMax;
}

function elementEffects(value: CollectionValue, birth: Uint8Array): readonly ElementEffect[] {
  return Array.from(value.elementChanges(), ({ id, content }) => {
    const key = Buffer.concat([birth, id]);
    return content === undefined
      ? { kind: 'take', key }
      : { kind: 'put', key, type: value.type, content };
  });
}

/** Time and chance: it never comes back. */
function newBirth({ nowMs, random }: Keyspace): Buffer {
  const birth = Buffer.alloc(birthBytes);
  birth.writeUIntBE(nowMs, 0, 6);
  birth.writeUIntBE(Math.floor(random() * 2 ** 48), 6, 6);
  return birth;
}

/**
 * A migration carries all that has one change number in one piece. `keptBytes`: of values that only get another expiry,
 * and are stored anew by that. Throws KvError.
 */
export function checkSize(effects: readonly Effect[], keptBytes: number): void {
  const elements = effects.filter(({ kind }) => kind === 'put' || kind === 'take').length;
  if (elements > changedElementsMax) throw tooMuch('elements', elements, changedElementsMax);
  let [bytes, largest] = [keptBytes, 0];
  for (const size of effects.map(sizeOf)) {
    bytes += size;
    largest = Math.max(largest, size);
  }
  if (bytes > bytesMax && bytes > largest + smallBytes) throw tooMuch('bytes', bytes, bytesMax);
}

function sizeOf(effect: Effect): number {
  if (effect.kind === 'store') return effect.value.length;
  return effect.kind === 'put' ? effect.key.length + effect.content.length : 0;
}
