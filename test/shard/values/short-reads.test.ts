/** Tests the code that reads collections on an engine that ends pages and lookups early. */
import { expect } from 'chai';
import fc from 'fast-check';
import { collectionIdBytes, encodeElement } from '../../../src/shard/values/element-codec.js';
import { isLastElementPage } from '../../../src/shard/values/page-end.js';
import {
  EngineVariation,
  KeyKind,
  measurePairs,
  MemoryEngine,
  replicaPrefixBytes,
  slotKey,
} from '../../../storage/index.js';
import { run } from '../support/redis-commands.js';
import { Replica } from '../support/replica.js';
import { ServedShard } from '../support/served-shard.js';

describe('D540: a read that the engine has ended early', () => {
  it('is never taken for the last page, even if all bytes of its ids are escaped', () => {
    const anyElement = fc.record({
      id: fc.nat(300).map((length) => Buffer.alloc(length)),
      content: fc.nat(300).map((length) => Buffer.alloc(length)),
    });
    const isRecognised = fc.property(fc.array(anyElement, { minLength: 1 }), (page) => {
      const pairs = page.map(({ id, content }) => ({
        key: slotKey(
          Buffer.alloc(replicaPrefixBytes),
          { slot: 0, instance: 0 },
          KeyKind.element,
          Buffer.concat([Buffer.alloc(collectionIdBytes), id]),
        ),
        value: encodeElement({ type: 'stream', change: 1, content }),
      }));
      const bytes = measurePairs(pairs);
      expect(isLastElementPage({ fullPageBytesMin: bytes - 1 }, page, 100)).to.equal(false);
      expect(isLastElementPage({ fullPageBytesMin: 2 * bytes }, page, 100)).to.equal(true);
    });
    fc.assert(isRecognised);
  });

  it('omits no element from a read of a whole collection', async () => {
    const served = new ServedShard(Replica.fresh(new MemoryEngine(new EngineVariation(1, 500))));
    served.group.lead();
    const names = Array.from({ length: 200 }, (_, n) => `m${n}`);
    await run(served, `sadd s ${names.join(' ')}`);
    await run(served, `hset h ${names.map((name) => `${name} v`).join(' ')}`);
    await run(served, `zadd z ${names.map((name) => `1 ${name}`).join(' ')}`);
    // A read that misses an element contradicts the stored count, and returns an error code.
    for (const read of ['smembers s', 'hkeys h', 'zrangebyscore z 0 2'])
      expect(await run(served, read), read).to.be.oneOf(names);
  });

  it('changes no rank in a sorted set, and fails no command with several keys', async () => {
    const served = new ServedShard(Replica.fresh(new MemoryEngine(new EngineVariation(1, 1))));
    served.group.lead();
    await run(served, `zadd z ${Array.from({ length: 200 }, (_, n) => `${n} m${n}`).join(' ')}`);
    await run(served, 'sadd {s}a x y');
    await run(served, 'sadd {s}b y z');
    for (let rank = 0; rank < 200; rank += 23) {
      expect(await run(served, `zrank z m${rank}`)).to.equal(`:${rank}`);
      expect(await run(served, `zrange z ${rank} ${rank}`)).to.equal(`m${rank}`);
      expect(await run(served, 'sinter {s}a {s}b')).to.equal('y');
    }
  });
});
