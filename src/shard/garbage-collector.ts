/** What is left of collections that are gone: their elements are removed a few at a time, as if they had expired. */
import {
  decodeSlotKey,
  KeyKind,
  kindRange,
  slotKey,
  type Engine,
  type SlotInstance,
} from '../../storage/index.js';
import type { Due } from './apply/command-codec.js';
import { nameOf } from './values/packed.js';

const rememberedMax = 1000;

interface Room {
  readonly count: number;
  readonly bytes: number;
}

export class GarbageElements {
  private readonly source: { readonly engine: Engine; readonly prefix: Uint8Array };
  /** The last element of each that was named: a look from the first one on would pass all that were removed. */
  private readonly last = new Map<string, Uint8Array>();

  constructor(source: GarbageElements['source']) {
    this.source = source;
  }

  /**
   * Names the elements of a collection that fit into `room`, and behind the last one the collection itself. No other can come:
   * nothing adds to a collection that is gone.
   */
  async remainsOf(garbage: Due, place: SlotInstance, room: Room): Promise<readonly Due[]> {
    const name = nameOf(garbage.key);
    const behind = this.last.get(name);
    this.last.delete(name);
    const { elements, isWhole } = await this.look(garbage, place, { behind, ...room });
    const last = elements.at(-1);
    if (!isWhole && last !== undefined) {
      if (this.last.size < rememberedMax) this.last.set(name, last.key);
      return elements;
    }
    // Those that were named before may not have been removed: from the first one on it is certain.
    if (behind !== undefined || !(await this.isNoted(garbage, place))) return elements;
    return [...elements, garbage];
  }

  /** If the slot has left meanwhile, elements were not found for that reason: they may come back with it. */
  private async isNoted({ key }: Due, place: SlotInstance): Promise<boolean> {
    const { engine, prefix } = this.source;
    const [note] = await engine.getMany([slotKey(prefix, place, KeyKind.garbage, key)]);
    return note !== undefined;
  }

  private async look(
    garbage: Due,
    place: SlotInstance,
    { behind, count, bytes }: Room & { readonly behind: Uint8Array | undefined },
  ): Promise<{ readonly elements: readonly Due[]; readonly isWhole: boolean }> {
    const { engine, prefix } = this.source;
    const { start, end } = kindRange(prefix, place, KeyKind.element, garbage.key);
    const view = engine.iterate({
      start: behind === undefined ? start : slotKey(prefix, place, KeyKind.element, behind),
      ...{ end, pageBytesMax: bytes, pageLengthMax: count, keysOnly: true },
    });
    try {
      const found = await view.next();
      const isWhole = found.length === 0 || (await view.next()).length === 0;
      const elements = found.map(({ key }): Due => ({
        ...garbage,
        kind: 'element',
        key: decodeSlotKey(key).userKey,
      }));
      return { elements, isWhole };
    } finally {
      await view.close();
    }
  }
}
