import { expect } from 'chai';
import { crc32 } from 'node:zlib';
import { ByteWriter } from '../../src/runtime/bytes.js';
import { KvError } from '../../src/runtime/errors.js';
import { nextTick } from '../../src/runtime/waits.js';
import { itWithAllCases } from '../support/cases.js';
import { FakeCluster, type FakeShard, type RecordingSink } from './fake-shards.js';

const bytes = (text: string): Buffer => Buffer.from(text);

describe('the cost of a watch to others', () => {
  let cluster: FakeCluster;
  let shard: FakeShard;

  const open = async (...args: Parameters<FakeCluster['open']>): Promise<RecordingSink> => {
    const sink = cluster.open(...args);
    await cluster.run();
    return sink;
  };

  /** Returns the token of a watch of all keys at the end of the log. */
  const takeToken = async (): Promise<Uint8Array> => {
    const { token, watch } = await open(1);
    watch?.cancel();
    return token;
  };

  /** Builds a token by hand. A run is a first slot, a last slot and a target shard. */
  const buildToken = async (
    shards: readonly number[],
    runs: readonly (readonly [number, number, number])[],
    index = 0,
  ): Promise<Uint8Array> => {
    const writer = new ByteWriter();
    writer.raw((await takeToken()).subarray(0, 11));
    writer.u32(shards.length);
    for (const id of shards) {
      writer.u32(id);
      writer.u64(0);
      writer.u64(index);
    }
    writer.u32(runs.length);
    for (const [first, last, target] of runs) {
      writer.u16(first);
      writer.u16(last);
      writer.u32(target);
    }
    writer.u32(crc32(writer.view()));
    return writer.finish();
  };

  /** Returns tokens whose events the first replica has lost. The second replica does not answer. */
  const outdateTokens = async (): Promise<readonly Uint8Array[]> => {
    const tokens = [];
    for (let n = 0; n < 6; n++) {
      tokens.push(await takeToken());
      shard.commit(`old=${n}`);
    }
    shard.replicas[0].forget();
    shard.replicas[1].state = 'cutOff';
    return tokens;
  };

  beforeEach(() => {
    cluster = new FakeCluster();
    shard = cluster.addShard();
  });

  it('a token is refused if it names far more shards or slots than the node knows', async () => {
    const many = Array.from({ length: 2000 }, (_, n) => n + 1);
    const tokens = [
      [await buildToken(many, []), 'KV_UNAVAILABLE'],
      [
        await buildToken(
          [1],
          many.map((n) => [n, n, n] as const),
        ),
        'KV_UNAVAILABLE',
      ],
      [await buildToken([1], [[0, 60_000, 1]]), 'KV_UNAVAILABLE'],
      [await buildToken([1], [[0, 65_535, 1]]), 'KV_INVALID'],
    ] as const;
    for (const [resumeToken, code] of tokens)
      expect(() => cluster.open(1, { resumeToken }))
        .to.throw(KvError)
        .with.property('code', code);
  });

  it('a token may name a shard that the node learns of a moment later', async () => {
    const sink = await open(1, { resumeToken: await buildToken([1, 2], [[0, 16_383, 2]]) });
    cluster.addShard().commit('k=1');
    await cluster.run(250);
    expect(sink.events).to.deep.equal(['k=1']);
  });

  for (const node of [1, 3]) {
    it(`W4: new and resumed watchers do not wait for outdated ones on node ${node}`, async () => {
      for (const resumeToken of await outdateTokens()) await open(node, { resumeToken });
      const resumeToken = await takeToken();
      shard.commit('k=1');
      const [resumed, fresh] = [await open(node, { resumeToken }), await open(node)];
      shard.commit('k=2');
      await cluster.run();
      expect([resumed.events, fresh.events]).to.deep.equal([['k=1', 'k=2'], ['k=2']]);
    });

    it(`W4: one search answers all outdated watchers on node ${node}`, async () => {
      const sinks = [];
      for (const resumeToken of await outdateTokens())
        sinks.push(await open(node, { resumeToken }));
      await cluster.run(5000);
      expect(sinks.map(({ events }) => events[0])).to.deep.equal(Array(6).fill('reset'));
    });

    it(`W2: a gap resets no watcher whose events some replica has on node ${node}`, async () => {
      const tooOld = await takeToken();
      shard.commit('k=1');
      shard.replicas[1].forget();
      const recent = await takeToken();
      shard.commit('k=2');
      shard.replicas[0].forget();
      const tokens = [await buildToken([1], [], 99), tooOld, recent];
      const sinks = tokens.map((resumeToken) => cluster.open(node, { resumeToken }));
      await cluster.run();
      expect(sinks.map(({ events }) => events[0])).to.deep.equal(['reset', 'reset', 'k=2']);
    });
  }

  it('a position beyond the end of the log needs no search', async () => {
    shard.replicas[1].state = 'cutOff';
    const sink = await open(1, { resumeToken: await buildToken([1], [], 99) });
    expect(sink.events).to.deep.equal(['reset', 'synced']);
  });

  itWithAllCases('the filter crosses the network once per node, not once per shard', async () => {
    for (let n = 0; n < 15; n++) cluster.addShard();
    const all = cluster.open(3, { key: bytes('all/') });
    const [keys, keyBytes] = [500, 100];
    const sinks = Array.from({ length: keys }, (_, n) =>
      cluster.open(3, { key: bytes(`${n}`.padEnd(keyBytes, '.')), prefix: false }),
    );
    await cluster.run(1000);
    sinks[0]?.watch?.cancel();
    cluster.traffic.requestBytes = 0;
    await cluster.run(6000);
    expect(cluster.traffic.requestBytes).to.be.within(keys * keyBytes, 2 * keys * keyBytes);
    shard.commit('all/k=1');
    await cluster.run();
    expect(all.events).to.deep.equal(['all/k=1']);
  });

  itWithAllCases('a node that has lost its copy of the filter gets it once more', async () => {
    for (let n = 0; n < 15; n++) cluster.addShard();
    const all = cluster.open(3, { key: bytes('all/') });
    for (let n = 0; n < 500; n++)
      cluster.open(3, { key: bytes(`${n}`.padEnd(100, '.')), prefix: false });
    await cluster.run(1000);
    cluster.restart(1);
    cluster.traffic.requestBytes = 0;
    await cluster.run(2000);
    expect(cluster.traffic.requestBytes).to.be.within(50_000, 100_000);
    shard.commit('all/k=1');
    await cluster.run();
    expect(all.events).to.deep.equal(['all/k=1']);
  });

  for (const [name, request] of [
    ['a quiet key', { key: bytes('quiet') }],
    ['all keys without their values', { keysOnly: true }],
  ] as const)
    it(`a bulk load does not outrun the watcher of ${name}`, async () => {
      const sink = await open(3, { ...request, strict: true });
      const put = `bulk=${'x'.repeat(256 * 1024)}`;
      // This ends the waiting poll, which would have seen the entries one by one.
      shard.commit('quiet=first');
      // Each tick adds 1 MiB to a history of 8 MiB.
      for (let tick = 0; tick < 16; tick++) {
        for (let n = 0; n < 4; n++) shard.commit(put);
        await nextTick(cluster.clock);
      }
      shard.commit('quiet=');
      await cluster.run();
      expect([sink.error, sink.events.at(-1)]).to.deep.equal([undefined, 'quiet=']);
    });
});
