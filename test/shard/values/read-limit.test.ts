import { expect } from 'chai';
import { groupId, replicaId } from '../../../raft/index.js';
import { collectionIdBytes } from '../../../src/shard/values/element-codec.js';
import { ListValue } from '../../../src/shard/values/list-value.js';
import { SetValue } from '../../../src/shard/values/set-value.js';
import { SortedSetValue } from '../../../src/shard/values/sorted-set-value.js';
import { ElementReader } from '../../../src/shard/values/stored-elements.js';
import type { CollectionMetadata } from '../../../src/shard/values/value.js';
import { instanceRange, MemoryEngine, replicaPrefix } from '../../../storage/index.js';

/** The engine has none of the elements, so only the size in the metadata can exceed a limit. */
function describeCollection(size: number): CollectionMetadata {
  const prefix = replicaPrefix(groupId(1), replicaId(1));
  const slotInstance = { slot: 7, instance: 0 };
  const view = new MemoryEngine().openSnapshot(instanceRange(prefix, slotInstance));
  const reader = new ElementReader({
    view,
    prefix,
    slotInstance,
    yieldToLoop: () => new Promise(setImmediate),
  });
  const elements = reader.openElements(Buffer.alloc(collectionIdBytes));
  return { elements, size, byteLength: 8 * size, first: 0 };
}

describe('a read of a collection with a million elements', () => {
  const size = 1_000_000;

  it('is rejected before its first page if it needs all of them', async () => {
    const reads = [
      SetValue.open(describeCollection(size)).members(),
      SortedSetValue.open(describeCollection(size)).select({}),
      ListValue.open(describeCollection(size)).slice(0, size),
    ];
    for (const outcome of await Promise.all(reads.map((read) => read.then(String, String))))
      expect(outcome).to.contain('more than 41943040 bytes');
  });

  it('is not rejected if it may need few of them', async () => {
    const set = SortedSetValue.open(describeCollection(size));
    const from = { score: 5, member: Buffer.alloc(0), isAfter: false };
    for (const selection of [{ count: 10 }, { offset: size - 10 }, { from }])
      expect(await set.select(selection)).to.deep.equal([]);
  });
});
