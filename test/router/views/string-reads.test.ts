import { expect } from 'chai';
import { createRangeMethods } from '../../../src/api/services/range-calls.js';
import { defaultLimits as limits } from '../../../src/config/limits.js';
import { stringReadsMax } from '../../../src/router/views/string-reads.js';
import type { Router } from '../../../src/router/router.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { Lifetime } from '../../../src/runtime/lifetime.js';
import { Call } from '../../../src/shard/base/call.js';
import { prefixInterval } from '../../../src/slots/key-interval.js';
import { rpc } from '../../../src/wire/rpc.js';
import { errorOf } from '../../client/support/fake-cluster.js';
import { ShardRedis } from '../../resp/support/shard-redis.js';
import { bytes } from '../../shard/support/command-texts.js';
import { Reader, TwoNodes } from './two-nodes.js';

const prefix = bytes('{a}');
/** One such string fills the memory of `TwoNodes`. */
const stringBytes = MiB + 1;

describe('ranges of expanded strings', () => {
  let nodes: TwoNodes;
  let redis: ShardRedis;

  beforeEach(async () => {
    nodes = new TwoNodes();
    nodes.local.group.lead();
    redis = await ShardRedis.open({}, {}, {}, nodes.local);
    await redis.client().askAll([`SETRANGE {a}1 ${MiB} z`, `SETRANGE {a}2 ${MiB} z`, 'SET b v']);
  });
  afterEach(() => redis.close());

  it('D824: fail once unread strings fill the memory, while other ranges continue', async () => {
    const readers = Array.from({ length: 20 }, () => new Reader());
    for (const reader of readers)
      reader.onReply = async () => {
        if (reader.keys.length > 0) nodes.memory.reserve(stringBytes);
      };
    const ranges = readers.map((reader) => errorOf(nodes.range({ prefix }, reader)));
    for (const error of await nodes.finish(Promise.all(ranges), 1))
      expect(error.code).to.equal('KV_OVERLOADED');
    expect(readers.flatMap(({ keys }) => keys).length).to.be.within(1, 2 * stringReadsMax);
    expect(await nodes.finish(nodes.range({ prefix: bytes('b') }), 1)).to.eql(['b']);
    expect(await nodes.finish(nodes.range({ prefix, keysOnly: true }), 1)).to.have.length(2);
    expect(nodes.countOpen()).to.eql([0, 0, 0]);
  });

  it('all succeed if their clients read', async () => {
    const ranges = Array.from({ length: 6 }, () => nodes.range({ prefix }));
    for (const keys of await nodes.finish(Promise.all(ranges), 1))
      expect(keys).to.eql(['{a}1', '{a}2']);
  });

  it('do not count the string of a RangePage against that call', async () => {
    const router = {} as Router;
    const { clock, entry: views, memory } = nodes;
    const node = { mapVersion: () => 1 };
    const handle = createRangeMethods({ ...node, router, clock, views, limits }).get(
      rpc.rangePage.path,
    );
    const call = Object.assign(new Call(), { reservation: memory.reserve(0) });
    const answer = new Promise((resolve) =>
      handle?.(rpc.rangePage.request.encode({ prefix }), call, resolve),
    );
    expect(await nodes.finish(answer, 1)).to.equal(undefined);
    expect(memory.bytes).to.be.above(stringBytes);
  });

  it('do not read a view that was closed before its turn', async () => {
    const query = { range: prefixInterval(prefix), shardSnapshots: true };
    const view = await nodes.finish(nodes.entry.open(query, new Lifetime()), 1);
    expect((await nodes.finish(view.read(), 1)).kvs).to.eql([]);
    const failure = errorOf(view.read());
    view.close();
    expect(await nodes.finish(failure, 1)).to.include({ code: 'KV_UNAVAILABLE' });
  });
});
