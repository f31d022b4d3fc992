/** What is left of collections that are gone: their elements are removed a few at a time, as if they had expired. */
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

const cursorsMax = 1000;

interface BatchLimits {
  readonly count: number;
  readonly bytes: number;
}

export class GarbageCollector {
  private readonly source: { readonly engine: Engine; readonly prefix: Uint8Array };
  /** The last element of each that was named: a look from the first one on would pass all that were removed. */
  private readonly last = new Map<string, Uint8Array>();

  constructor(source: GarbageCollector['source']) {
    this.source = source;
  }

  /**
   * Names the elements of a collection that fit into `room`, and behind the last one the collection itself. No other can come:
   * nothing adds to a collection that is gone.
   */
  async listRemovable(
    garbage: DueRecord,
    slotInstance: SlotInstance,
    limits: BatchLimits,
  ): Promise<readonly DueRecord[]> {
    const name = toMapKey(garbage.key);
    const after = this.last.get(name);
    this.last.delete(name);
    const { elements, isComplete } = await this.readElementKeys(garbage, slotInstance, {
      after,
      ...limits,
    });
    const last = elements.at(-1);
    if (!isComplete && last !== undefined) {
      if (this.last.size < cursorsMax) this.last.set(name, last.key);
      return elements;
    }
    // Those that were named before may not have been removed: from the first one on it is certain.
    if (after !== undefined || !(await this.hasGarbageMarker(garbage, slotInstance)))
      return elements;
    return [...elements, garbage];
  }

  /** If the slot has left meanwhile, elements were not found for that reason: they may come back with it. */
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
