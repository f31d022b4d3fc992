/**
 * Remembers the current key, or else the last value record, of a replica's recently changed expanded
 * strings. A watch may have to read a string after it was renamed or deleted, because the history keeps
 * no final value of a very large one (event-batch.ts).
 */
import { toMapKey } from '../../runtime/bytes.js';
import type { Slot } from '../../slots/slot.js';

/** The chunks of a removed string are collected this much later, so that watches can still read them. */
export const chunkRetentionMs = 5000;
/** A replica remembers this many strings. An entry holds one key or one short record. */
const entriesMax = 256;

export type StringStatus =
  | { readonly kind: 'stored'; readonly key: Uint8Array }
  /** `record` is the string's last value record. The chunks of a removed string never change again. */
  | { readonly kind: 'removed'; readonly record: Uint8Array };

export interface StringStatusChange {
  readonly slot: Slot;
  readonly collectionId: Uint8Array;
  readonly status: StringStatus;
}

export class RecentStrings {
  /** The least recently changed string comes first. */
  private readonly statuses = new Map<string, StringStatus>();

  setStatus({ slot, collectionId, status }: StringStatusChange): void {
    const name = buildName(slot, collectionId);
    this.statuses.delete(name);
    this.statuses.set(name, status);
    const [oldest = name] = this.statuses.keys();
    if (this.statuses.size > entriesMax) this.statuses.delete(oldest);
  }

  findStatus(slot: Slot, collectionId: Uint8Array): StringStatus | undefined {
    return this.statuses.get(buildName(slot, collectionId));
  }
}

function buildName(slot: Slot, collectionId: Uint8Array): string {
  return `${slot} ${toMapKey(collectionId)}`;
}
