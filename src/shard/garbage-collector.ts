/**
 * Lazy deletion of collections: the expiry sweep removes a deleted collection's elements in
 * batches.
 *
 * Invariant: a collection's garbage marker is removed only with or after its last element. For
 * example, DEL on a large set returns at once, and leaves a marker from which later sweeps find the
 * members.
 */
import {
  decodeSlotKey,
  KeyKind,
  kindRange,
  slotKey,
  type Engine,
  type SlotInstance,
} from '../../storage/index.js';
import type { DueRecord } from './apply/command-codec.js';
import { toMapKey } from './values/packed.js';

const resumeKeysMax = 1000;

/** The number of records and key bytes that still fit into the current expiry batch. */
interface BatchLimits {
  readonly count: number;
  readonly bytes: number;
}

export class GarbageCollector {
  private readonly source: { readonly engine: Engine; readonly prefix: Uint8Array };
  /**
   * The last element listed for each collection. Resuming there avoids scanning over the elements
   * already deleted.
   */
  private readonly resumeKeyByCollection = new Map<string, Uint8Array>();

  constructor(source: GarbageCollector['source']) {
    this.source = source;
  }

  /**
   * Lists as many elements of a deleted collection as `limits` allows, followed by its garbage
   * marker if no others remain. A deleted collection never gains elements.
   */
  async listRemovable(
    garbage: DueRecord,
    slotInstance: SlotInstance,
    limits: BatchLimits,
  ): Promise<readonly DueRecord[]> {
    const name = toMapKey(garbage.key);
    const after = this.resumeKeyByCollection.get(name);
    this.resumeKeyByCollection.delete(name);
    const { elements, isComplete } = await this.readElementKeys(garbage, slotInstance, {
      after,
      ...limits,
    });
    const last = elements.at(-1);
    if (!isComplete && last !== undefined) {
      if (this.resumeKeyByCollection.size < resumeKeysMax)
        this.resumeKeyByCollection.set(name, last.key);
      return elements;
    }
    // Earlier batches may not have been applied, so only a scan from the first element proves that
    // none remain.
    if (after !== undefined || !(await this.hasGarbageMarker(garbage, slotInstance)))
      return elements;
    return [...elements, garbage];
  }

  /**
   * Returns true if the deleted collection's garbage marker still exists. If it is gone, the slot
   * may have migrated away during the scan, so an empty scan does not prove that the elements were
   * deleted.
   */
  private async hasGarbageMarker({ key }: DueRecord, slotInstance: SlotInstance): Promise<boolean> {
    const { engine, prefix } = this.source;
    const [marker] = await engine.getMany([slotKey(prefix, slotInstance, KeyKind.garbage, key)]);
    return marker !== undefined;
  }

  private async readElementKeys(
    garbage: DueRecord,
    slotInstance: SlotInstance,
    { after, count, bytes }: BatchLimits & { readonly after: Uint8Array | undefined },
  ): Promise<{ readonly elements: readonly DueRecord[]; readonly isComplete: boolean }> {
    const { engine, prefix } = this.source;
    const { start, end } = kindRange(prefix, slotInstance, KeyKind.element, garbage.key);
    const iterator = engine.iterate({
      start: after === undefined ? start : slotKey(prefix, slotInstance, KeyKind.element, after),
      end,
      pageBytesMax: bytes,
      pageLengthMax: count,
      keysOnly: true,
    });
    try {
      const found = await iterator.next();
      const isComplete = found.length === 0 || (await iterator.next()).length === 0;
      const elements = found.map(({ key }): DueRecord => ({
        ...garbage,
        kind: 'element',
        key: decodeSlotKey(key).userKey,
      }));
      return { elements, isComplete };
    } finally {
      await iterator.close();
    }
  }
}
