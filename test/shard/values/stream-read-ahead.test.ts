import { expect } from 'chai';
import { StreamValue } from '../../../src/shard/values/stream/stream-value.js';
import { StoredCollection } from './stored-collection.js';

describe('a stored stream', () => {
  it('needs few range reads to acknowledge and delete its oldest entries one by one', async function () {
    this.timeout(60_000);
    const collection = new StoredCollection(StreamValue);
    const name = Buffer.from('name');
    const ids = Array.from({ length: 400 }, (_, n) => BigInt(3 * n + 1));
    const newGroup = await collection.value.createGroup(name, 0n, 0n);
    await newGroup.touchConsumer(name, 1);
    for (const id of ids) {
      await collection.value.append({ id, fields: [name, name] });
      await newGroup.assign({ id, consumerName: name, deliveredMs: 1, deliveryCount: 1n });
    }
    await collection.store();

    const stream = collection.value;
    const [{ stored }, group] = [stream, await stream.findGroup(name)];
    if (stored === undefined || group === undefined) throw new Error('the stream was not stored');
    const skimPage = stored.skimPage.bind(stored);
    let readCount = 0;
    stored.skimPage = (range) => {
      readCount++;
      return skimPage(range);
    };
    for (const id of ids) {
      const consumer = await group.findConsumer(name);
      const firstIds = [stream.head.firstId, group.state.firstPendingId, consumer?.firstPendingId];
      expect(firstIds).to.deep.equal([id, id, id]);
      expect([await group.acknowledge(id), await stream.delete(id)]).to.deep.equal([true, true]);
    }
    expect(readCount).to.be.below(ids.length / 4);
  });
});
