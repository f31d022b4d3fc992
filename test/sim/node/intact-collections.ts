/** Runs the inspection of `cluster check --deep` on every replica, and not only on the leaders. */
import { decodeValue } from '../../../src/shard/apply/codecs/value-codec.js';
import {
  inspectCollection,
  isExpandedValue,
} from '../../../src/shard/checking/inspect-collection.js';
import { ElementReader } from '../../../src/shard/values/stored-elements.js';
import { toSlotOrPin } from '../../../src/slots/slot.js';
import {
  decodeSlotKey,
  getNextKey,
  KeyKind,
  slotRange,
  type EngineSnapshot,
  type KeyRange,
  type Pair,
} from '../../../storage/index.js';
import type { NodeWorld } from './sim-node.js';

const slotLast = 0xfffd;

/** Throws if the records of a collection contradict its metadata. Call it when no round and no migration remains. */
export async function requireIntactCollections({ nodes, coverage }: NodeWorld): Promise<void> {
  for (const { id: node, port, engine } of nodes)
    for (const { machine } of port?.components.shards.all() ?? []) {
      const { prefix } = machine;
      const range = { start: slotRange(prefix, 0).start, end: slotRange(prefix, slotLast).end };
      const view = engine.openSnapshot(range);
      for (const pair of iteratePairs(view, range)) {
        const { slot, instance, kind, userKey } = decodeSlotKey(pair.key);
        const value = kind === KeyKind.value ? decodeValue(pair.value) : undefined;
        if (!isExpandedValue(value)) continue;
        const slotInstance = { slot: toSlotOrPin(slot), instance };
        const yieldToLoop = (): Promise<void> => Promise.resolve();
        const reader = new ElementReader({ view, prefix, slotInstance, yieldToLoop });
        const damage = await inspectCollection(value, reader, () => undefined);
        if (damage !== undefined)
          throw new Error(
            `${Buffer.from(userKey).toString()} on node ${node}: ${damage.contradictions.join('; ')}`,
          );
        coverage.count('collection inspected');
      }
      view.close();
    }
}

function* iteratePairs(view: EngineSnapshot, { start, end }: KeyRange): Generator<Pair> {
  for (let from = start; ;) {
    const page = view.page({ start: from, end, lengthMax: 1000 });
    const last = page.at(-1);
    if (last === undefined) return;
    yield* page;
    from = getNextKey(last.key);
  }
}
