import { expect } from 'chai';
import type {
  BigKeysReply,
  BigKeysRequest,
  HotKeysReply,
  PinInfo,
  TopologyReply,
} from '../../proto/messages.js';
import {
  findBigKeys,
  type BigKeyReport,
  type BigKeySearchOptions,
} from '../../src/overview/big-keys.js';
import { gatherHotKeys } from '../../src/overview/hot-keys.js';
import { listLoadAdvice } from '../../src/overview/load-advice.js';
import { noBytes } from '../../src/runtime/bytes.js';
import { messageOf, unavailableError } from '../../src/runtime/errors.js';
import { ManualClock } from '../support/manual-clock.js';
import { createTopologyReply } from './fake-cluster.js';
import { createOverview } from './fake-layout.js';

const topology: TopologyReply = createTopologyReply(3, 3);
const refuse = (): Promise<never> => Promise.reject(unavailableError('refused'));
const pin: PinInfo = {
  slot: 16_384,
  key: Buffer.from('{t}a'),
  prefix: false,
  hashSlot: 5,
  shardId: 2,
  epoch: 1,
  state: 'pinned',
  target: 2,
  sinceMs: 0,
};

describe('the hot keys of a cluster', () => {
  const report = (name: string, ofShard = 200): Promise<HotKeysReply> =>
    Promise.resolve({
      keys: [
        { key: Buffer.from(name, 'latin1'), shardId: 1, readsPerSecond: 90, writesPerSecond: 10 },
      ],
      shards: [ofShard, 50, 20].map((operationsPerSecond, n) => ({
        shardId: n + 1,
        operationsPerSecond,
      })),
    });

  async function advise(name: string, changes: Partial<TopologyReply> = {}): Promise<string> {
    const { keys } = await gatherHotKeys({ ...topology, ...changes }, () => report(name));
    return keys.map(({ advice }) => advice?.command || advice?.remedy).join();
  }

  it('add up the nodes that answer, and name the others', async () => {
    const { keys, warnings } = await gatherHotKeys(topology, ({ nodeId }) =>
      nodeId === 2 ? refuse() : report('a', 1000),
    );
    expect(keys[0]).to.include({
      readsPerSecond: 180,
      writesPerSecond: 20,
      share: 0.1,
      advice: null,
    });
    expect(warnings).to.deep.equal(['the requests to node 2 are not counted: refused']);
  });

  it('are an error if no node answers', async () => {
    expect(await gatherHotKeys(topology, refuse).catch(messageOf)).to.equal('refused');
  });

  it('come with a command that pins a dominant key to the least busy shard', async () => {
    for (const [name, words] of Object.entries({
      'user:1': 'user:1',
      'a b': "'a b'",
      '-x': 'LXg= --base64',
      '\xff\n': '/wo= --base64',
      '{redis.db3}{x}': "--prefix '{redis.db3}'",
      'lock/{job}/1f': "--prefix 'lock/{job}'",
      '{t}b': "'{t}b'",
    }))
      expect(await advise(name, { pins: [pin] })).to.equal(`quorate slot pin ${words} --shard 3`);
  });

  it('come with another remedy if a pin would be refused', async () => {
    expect(await advise('{t}a', { pins: [pin] })).to.contain('pinned already');
    expect(await advise('x'.repeat(5000))).to.contain('too long');
    expect(await advise('a', { shards: topology.shards.slice(0, 1) })).to.contain('shard create');
  });

  it('appear as advice in the status only if one dominates the shard of a busy node', async () => {
    for (const [eventLoopPercent, share, kinds] of [
      [90, 0.5, ['hot_key']],
      [50, 0.5, []],
      [90, 0.1, []],
    ] as const) {
      const replies = {
        1: { cpuLoad: { eventLoopPercent, spareCores: 0 } },
        2: { hotKey: { shardId: 1, share, operationsPerSecond: 9000 } },
      };
      const overview = await createOverview({ zones: 'abc', replies });
      const advice = listLoadAdvice(overview);
      expect(advice.map(({ kind }) => kind)).to.deep.equal(kinds);
    }
  });
});

describe('the search for the big keys of a cluster', () => {
  /** Finishes all slots except `unserved`, and finds one key whose size is the shard's id. */
  function answer({ shardId, slots }: BigKeysRequest, unserved = -1): Promise<BigKeysReply> {
    const found = { key: Buffer.of(shardId), type: 'string', elements: 1, bytes: shardId };
    const finishedSlots = slots.filter((slot) => slot !== unserved);
    const keys = [{ ...found, slot: 0, shardId }];
    return Promise.resolve({ keys, finishedSlots, resumeSlot: 0, resumeKey: noBytes, keysRead: 0 });
  }

  const search = (options: Partial<BigKeySearchOptions>): Promise<BigKeyReport> =>
    findBigKeys({
      clock: new ManualClock(),
      fetchTopology: () => Promise.resolve(topology),
      fetchPage: (_, request) => answer(request),
      limit: 2,
      prefixes: [],
      stallMsMax: 0,
      findStopReason: () => undefined,
      ...options,
    });

  it('asks another replica if a node is down, and passes on the size to beat', async () => {
    const bounds: number[] = [];
    const { keys, warning } = await search({
      fetchPage: ({ nodeId }, request) => {
        if (nodeId !== 1) return refuse();
        bounds.push(request.bytesMin);
        return answer(request);
      },
    });
    expect([keys.map(({ bytes }) => bytes), bounds, warning]).to.deep.equal([
      [3, 2],
      [0, 0, 2],
      '',
    ]);
  });

  for (const [change, pins, lastRequest] of [
    [
      'follows a slot to its new shard',
      [{ ...pin, shardId: 3 }],
      { shardId: 3, slots: [pin.slot] },
    ],
    ['searches a hash slot again after an unpin', [], { shardId: 1, slots: [pin.hashSlot] }],
  ] as const)
    it(change, async () => {
      const requests: BigKeysRequest[] = [];
      const { keys, warning } = await search({
        fetchTopology: () =>
          Promise.resolve({ ...topology, pins: requests.length === 0 ? [pin] : [...pins] }),
        fetchPage: (_, request) => {
          requests.push(request);
          return answer(request, request.shardId === pin.shardId ? pin.slot : -1);
        },
      });
      expect(requests.at(-1)).to.deep.include(lastRequest);
      expect([keys.map(({ bytes }) => bytes), warning]).to.deep.equal([[3, 2], '']);
    });

  it('says why a list is incomplete', async () => {
    const partial = await search({
      fetchPage: (_, request) => (request.shardId === 3 ? refuse() : answer(request)),
    });
    expect(partial.keys).to.have.length(2);
    expect(partial.warning).to.match(/left out 5,?46\d slots: shard 3: refused$/);
    expect((await search({ findStopReason: () => 'late' })).warning).to.match(/384 slots: late$/);
  });
});
