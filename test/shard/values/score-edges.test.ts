import { expect } from 'chai';
import { encodeCommitsCommand } from '../../../src/shard/apply/codecs/command-codec.js';
import { encodeCommit } from '../../../src/shard/apply/commands/optimistic-commit.js';
import { decodeValue, type StoredValue } from '../../../src/shard/apply/codecs/value-codec.js';
import { encodeBound } from '../../../src/shard/values/score-order.js';
import { KeyKind, kindRange, MemoryEngine, type KeyRange } from '../../../storage/index.js';
import { slotOf } from '../../../src/slots/slot.js';
import { collectionIdBytes } from '../../../src/shard/values/element-codec.js';
import { bytes } from '../support/command-texts.js';
import { perform } from '../support/expanded.js';
import { run } from '../support/redis-commands.js';
import { Replica } from '../support/replica.js';
import { ServedShard } from '../support/served-shard.js';

const key = bytes('z');
const slot = slotOf(key);

describe('a sorted set that serves as a queue', () => {
  it('finds members added before its first or after its last member', async () => {
    const served = ServedShard.leading();
    await run(served, `zadd z ${Array.from({ length: 200 }, (_, n) => `${n} m${n}`).join(' ')}`);
    await run(served, 'zadd z -1 first 200 last');
    expect(await run(served, 'zrange z 0 0')).to.equal('first');
    expect(await run(served, 'zrange z -1 -1')).to.equal('last');
  });

  it('is read without its first and last member in its metadata, as 0.2.0 stored it, and then gains them', async () => {
    const engine = new MemoryEngine();
    const served = new ServedShard(Replica.fresh(engine));
    served.group.lead();
    const readMetadata = async (): Promise<StoredValue> => {
      const [stored = bytes('')] = await engine.getMany([
        served.replica.machine.valueKey(slot, key),
      ]);
      return decodeValue(stored);
    };
    const headBytes = async (): Promise<number> => (await readMetadata()).bytes.length;
    await run(served, `zadd z ${Array.from({ length: 200 }, (_, n) => `${n} m${n}`).join(' ')}`);
    const { bytes: metadata, revision } = await readMetadata();
    const value = metadata.subarray(0, collectionIdBytes + 24);
    const store = {
      kind: 'store',
      key,
      type: 'zset',
      value,
      expiresAtMs: 0,
      isExpanded: true,
    } as const;
    const commit = encodeCommit({ readSet: [{ key, revision }], writeSet: [store] });
    await served.replica.apply([encodeCommitsCommand([commit], 1000)]);
    expect(await headBytes()).to.equal(collectionIdBytes + 24);
    expect(await run(served, 'zrange z -1 -1')).to.equal('m199');
    await run(served, 'zpopmin z');
    expect(await headBytes()).to.be.above(collectionIdBytes + 24);
    expect(await run(served, 'zrange z 0 0')).to.equal('m1');
  });

  it('is scanned only between its first and last member, even if its metadata lacked these bounds', async () => {
    const engine = new MemoryEngine();
    const replica = Replica.fresh(engine);
    const served = new ServedShard(replica);
    served.group.lead();
    await run(served, `zadd z ${Array.from({ length: 200 }, (_, n) => `${n} m${n}`).join(' ')}`);
    // Rewrite the metadata in the older format, which has no bounds.
    const [stored = bytes('')] = await engine.getMany([replica.machine.valueKey(slot, key)]);
    const value = decodeValue(stored).bytes.subarray(0, collectionIdBytes + 24);
    await perform(
      replica,
      ['z'],
      [{ kind: 'store', key, type: 'zset', isExpanded: true, value, expiresAtMs: 0 }],
    );
    for (const line of ['zpopmin z 50', 'zpopmax z 20', 'zrem z m50', 'zadd z 60.5 new'])
      await run(served, line);

    const ranges: KeyRange[] = [];
    const view = engine.openSnapshot.bind(engine);
    engine.openSnapshot = (whole) => {
      const opened = view(whole);
      const page = opened.page.bind(opened);
      opened.page = (range) => {
        ranges.push(range);
        return page(range);
      };
      return opened;
    };
    expect(await run(served, 'zrange z 0 0')).to.equal('m51');
    expect(await run(served, 'zrevrangebyscore z +inf -inf limit 0 1')).to.equal('m179');
    const keyOf = (score: number, member: string): Uint8Array => {
      const id = Buffer.concat([
        value.subarray(0, collectionIdBytes),
        encodeBound({ score, member: Buffer.from(member), isAfter: false }),
      ]);
      return kindRange(replica.prefix, { slot, instance: 0 }, KeyKind.score, id).start;
    };
    expect(ranges).to.have.length(2);
    for (const { start, end } of ranges) {
      expect(Buffer.compare(start, keyOf(51, 'm51'))).to.equal(0);
      expect(Buffer.compare(end, keyOf(180, 'm180'))).to.equal(-1);
    }
  });
});
