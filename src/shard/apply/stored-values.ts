/** Values as a batch of commands reads and writes them, with all that hangs on them: expiry index, elements. */
import { KeyKind } from '../../../storage/index.js';
import type { Slot } from '../../slots/slot.js';
import { nameOf } from '../values/packed.js';
import { birthBytes, encodeGarbage } from '../values/element-codec.js';
import { garbageDue, keyDue } from './expiry-index.js';
import type { Effect } from './optimistic-commit.js';
import {
  birthOf,
  decodeValue,
  encodeValue,
  isLastingString,
  type StoredValue,
} from './value-codec.js';
import type { WorkingState } from './working-state.js';

export class StoredValues {
  private readonly state: WorkingState;

  constructor(state: WorkingState) {
    this.state = state;
  }

  nextChange(slot: Slot): number {
    return this.state.nextChange(slot);
  }

  currentChange(slot: Slot): number {
    return this.state.slot(slot).change;
  }

  /** What stands behind a key; expired values are as good as gone. */
  read(slot: Slot, key: Uint8Array): StoredValue | undefined {
    const value = this.readStored(slot, key);
    return value === undefined || isExpired(value, this.state.logTimeMs) ? undefined : value;
  }

  readStored(slot: Slot, key: Uint8Array): StoredValue | undefined {
    const stored = this.state.get(slot, KeyKind.value, key);
    return stored === undefined ? undefined : decodeValue(stored);
  }

  writeValue(
    slot: Slot,
    key: Uint8Array,
    value: Omit<StoredValue, 'expiresAtMs'> & { readonly ttlMs: number },
  ): void {
    const { revision, ordinal, bytes, ttlMs } = value;
    // Bounded: what is written must be readable again, or the entry stops every replica.
    const expiresAtMs =
      ttlMs === 0 ? 0 : Math.min(this.state.logTimeMs + ttlMs, Number.MAX_SAFE_INTEGER);
    this.storeValue(slot, key, { revision, ordinal, bytes, expiresAtMs });
  }

  /** `living`: collections that are still there afterwards, perhaps under another key. */
  storeValue(slot: Slot, key: Uint8Array, value: StoredValue, living = noBirths): void {
    const birth = birthOf(value);
    this.forgetOld(slot, key, birth === undefined ? living : new Set([...living, nameOf(birth)]));
    this.state.put(slot, KeyKind.value, key, encodeValue(value));
    const due = keyDue(key, value);
    if (due !== undefined) this.state.schedule(slot, due);
  }

  removeValue(slot: Slot, key: Uint8Array, living = noBirths): void {
    this.forgetOld(slot, key, living);
    this.state.remove(slot, KeyKind.value, key);
  }

  /** The old value's place in the expiry index goes with it, also when it has expired meanwhile. */
  private forgetOld(slot: Slot, key: Uint8Array, living: Births): void {
    const stored = this.state.get(slot, KeyKind.value, key);
    if (stored === undefined || isLastingString(stored)) return;
    const old = decodeValue(stored);
    const due = keyDue(key, old);
    if (due !== undefined) this.state.unschedule(slot, due);
    this.leaveElements(slot, old, living);
  }

  /** There may be millions: they are removed later, a few at a time, as if they had expired now. */
  leaveElements(slot: Slot, old: StoredValue, living = noBirths): void {
    const birth = birthOf(old);
    if (birth === undefined || living.has(nameOf(birth))) return;
    const garbage = { change: this.currentChange(slot), dueMs: this.state.logTimeMs };
    this.state.add(slot, KeyKind.garbage, birth, encodeGarbage(garbage));
    this.state.schedule(slot, garbageDue(birth, garbage));
  }
}

/** Names of collections whose elements have records of their own. */
export type Births = ReadonlySet<string>;
const noBirths: Births = new Set();

export function birthsIn(effects: readonly Effect[]): Births {
  const births = new Set<string>();
  for (const effect of effects)
    if (effect.kind === 'store' && effect.isExpanded === true)
      births.add(nameOf(effect.value.subarray(0, birthBytes)));
  return births;
}

export function isExpired(value: { readonly expiresAtMs: number }, logTimeMs: number): boolean {
  return value.expiresAtMs > 0 && value.expiresAtMs <= logTimeMs;
}
