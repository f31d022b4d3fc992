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
} from '../../../storage/index.js';
import { toMapKey } from '../../runtime/bytes.js';
import type { DueRecord } from '../apply/codecs/command-codec.js';

const resumeKeysMax = 1000;

/** The number of records and key bytes that still fit into the current expiry batch. */
interface BatchLimits {
  readonly count: number;
  readonly bytes: number;
}

export class GarbageCollector {
  private readonly source: { readonly engine: Engine; readonly prefix: Uint8Array };
  /**
   * The first element that each collection still had at its last scan. All earlier elements are
   * gone, even if that scan's batch was never applied. Resuming there skips each deleted element
   * only once.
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
    const { resumeKeyByCollection } = this;
    const name = `${slotInstance.slot} ${slotInstance.instance} ${toMapKey(garbage.key)}`;
    const from = resumeKeyByCollection.get(name);
    resumeKeyByCollection.delete(name);
    const { elements, isComplete } = await this.readElementKeys(garbage, slotInstance, {
      from,
      ...limits,
    });
    const [first] = elements;
    if (!isComplete && first !== undefined) {
      // Evict the oldest key, because its collection may have left this shard.
      const [oldest] = resumeKeyByCollection.keys();
      if (oldest !== undefined && resumeKeyByCollection.size >= resumeKeysMax)
        resumeKeyByCollection.delete(oldest);
      resumeKeyByCollection.set(name, Buffer.from(first.key));
      return elements;
    }
    return (await this.hasGarbageMarker(garbage, slotInstance)) ? [...elements, garbage] : elements;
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
    { from, count, bytes }: BatchLimits & { readonly from: Uint8Array | undefined },
  ): Promise<{ readonly elements: readonly DueRecord[]; readonly isComplete: boolean }> {
    const { engine, prefix } = this.source;
    const { start, end } = kindRange(prefix, slotInstance, KeyKind.element, garbage.key);
    const iterator = engine.iterate({
      start: from === undefined ? start : slotKey(prefix, slotInstance, KeyKind.element, from),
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
