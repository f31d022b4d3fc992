/** Tests KV.Watch on four real nodes, so that each shard has a node without a replica. */
import { Client, credentials } from '@grpc/grpc-js';
import { expect } from 'chai';
import type { KeyWatchReply } from '../../../proto/messages.js';
import { QuorateClient } from '../../../src/client/index.js';
import { slotOf } from '../../../src/slots/slot.js';
import { startCluster, type TestCluster } from '../../../src/testing/index.js';
import { startLoadForEach, type BackgroundLoad } from '../support/background-load.js';
import { bytes, patientTimers } from '../support/fixture.js';
import { ownerOf } from '../support/migrating.js';
import { GrpcWatch, type WatchOptions } from './grpc-watch.js';

describe('KV.Watch with a plain gRPC client', function () {
  this.timeout(120_000);
  let cluster: TestCluster;
  let client: QuorateClient;
  let connections: Client[] = [];

  const connect = (node: number): Client => {
    const options = { 'grpc.use_local_subchannel_pool': 1 };
    const address = cluster.endpoints[node - 1] ?? '';
    const connection = new Client(address, credentials.createInsecure(), options);
    connections.push(connection);
    return connection;
  };
  const watches: GrpcWatch[] = [];
  const open = (at: number | Client, options: WatchOptions): GrpcWatch => {
    const watch = new GrpcWatch(typeof at === 'number' ? connect(at) : at, options);
    watches.push(watch);
    return watch;
  };
  const openEverywhere = (options: WatchOptions): Promise<GrpcWatch[]> =>
    Promise.all(cluster.nodes.map(({ id }) => open(id, options).established()));
  const put = (key: string, value: string): Promise<unknown> =>
    client.put({ key: bytes(key), value: bytes(value) });

  async function readMetric(node: number, name: string): Promise<number> {
    const reply = await fetch(`http://${cluster.nodes[node - 1]?.httpAddress}/metrics`);
    return Number(new RegExp(`^quorate_${name} (.*)$`, 'm').exec(await reply.text())?.[1]);
  }

  async function until(isDone: () => Promise<boolean>): Promise<void> {
    const untilMs = Date.now() + 30_000;
    while (!(await isDone())) {
      if (Date.now() > untilMs) throw new Error(`timed out: ${isDone.toString()}`);
      await new Promise((resolve) => setTimeout(resolve, 20));
    }
  }

  /** Increments the keys in turn while `work` runs, and returns the events that must result. */
  async function countDuring(
    keys: readonly string[],
    work: (load: BackgroundLoad) => Promise<void>,
  ): Promise<string[]> {
    const events: string[] = [];
    // Each key changes every 40 ms, so that some events fall into the handover of its slot.
    const load = startLoadForEach(keys, 25 * keys.length, async (key, turn) => {
      await client.increment({ key: bytes(key), delta: 1 });
      events.push(`put ${key} ${turn + 1}`);
    });
    await load.stopAfter(async () => {
      await work(load);
      await load.waitForSteps();
    });
    return events;
  }

  /** Orders events by key, and keeps the order of each key's events. */
  const byKey = (events: readonly string[]): string[] =>
    events.toSorted((a, b) => (a.split(' ')[1] ?? '').localeCompare(b.split(' ')[1] ?? ''));

  async function expectEvents(watch: GrpcWatch, expected: readonly string[]): Promise<void> {
    await watch.until(
      () => watch.events.length >= expected.length || watch.events.includes('reset'),
    );
    expect(byKey(watch.events)).to.deep.equal(byKey(expected));
  }

  before(async () => {
    const serverOptions = { ...patientTimers, 'watch-history-mib': 4 };
    cluster = await startCluster({ nodes: 4, shards: 2, replicas: 3, serverOptions });
    client = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 30_000 });
  });

  afterEach(() => {
    for (const { stream } of watches.splice(0)) stream.cancel();
    for (const connection of connections) connection.close();
    connections = [];
  });

  after(async () => {
    client.close();
    await cluster.close();
  });

  it('delivers puts, deletes and expiries of a key or prefix through every node', async () => {
    await put('a/old', '0');
    const ofPrefix = await openEverywhere({ key: 'a/', prefix: true });
    const ofKey = await openEverywhere({ key: 'a/1', keysOnly: true, deadline: Date.now() + 1e6 });
    for (const key of ['a/1', 'a/10', 'a', 'b/1', 'a/2', 'a/3']) await put(key, 'x');
    await client.delete({ key: bytes('a/1') });
    await client.put({ key: bytes('a/4'), value: bytes('y'), ttlMs: 1 });
    const puts = ['a/1 x', 'a/10 x', 'a/2 x', 'a/3 x', 'a/4 y'].map((each) => `put ${each}`);
    for (const watch of ofPrefix) await expectEvents(watch, [...puts, 'delete a/1', 'expired a/4']);
    for (const watch of ofKey) await expectEvents(watch, ['put a/1', 'delete a/1']);
  });

  it('lists the existing keys with current, and then follows their changes', async () => {
    const keys = Array.from({ length: 300 }, (_, n) => `c/${1000 + n}`);
    await Promise.all(keys.map((key) => put(key, 'v'.repeat(2000))));
    const all = await openEverywhere({ key: 'c/', prefix: true, current: true, keysOnly: false });
    await put('c/1000', 'new');
    const listed = keys.map((key) => `put ${key} ${'v'.repeat(20)}`);
    for (const watch of all) {
      await watch.received('put c/1000 new');
      expect(watch.events).to.deep.equal([...listed, 'synced', 'put c/1000 new']);
    }
  });

  it('D210: continues a listing through every node, with the changes of its first part', async () => {
    const keys = Array.from({ length: 8 }, (_, n) => `l/${n}`);
    await Promise.all(keys.map((key) => put(key, 'v'.repeat(70_000))));
    const first = open(1, { key: 'l/', prefix: true, current: true });
    // Each of these keys fills a reply.
    const resumeToken = await new Promise<Uint8Array>((resolve) => {
      first.stream.on('data', ({ listingToken }: KeyWatchReply) => {
        if (listingToken?.length) resolve(listingToken);
      });
    });
    await client.delete({ key: bytes('l/0') });
    await put('l/7', 'new');
    const unchanged = keys.slice(1, 7).map((key) => `put ${key} ${'v'.repeat(20)}`);
    for (const watch of await openEverywhere({ key: 'l/', prefix: true, resumeToken }))
      expect(watch.events).to.deep.equal(['delete l/0', ...unchanged, 'put l/7 new', 'synced']);
  });

  it('rejects bad requests, and damaged and foreign tokens', async () => {
    const { token = bytes('') } = await open(1, { key: 't' }).established();
    const failure = (options: WatchOptions): Promise<unknown> => open(2, options).failure();
    expect(await failure({ key: '' })).to.match(/^INVALID_ARGUMENT: key is empty/);
    expect(await failure({ key: 't', resumeToken: token.subarray(1) })).to.match(/^INV.*damaged/);
    expect(await failure({ key: 'u', resumeToken: token })).to.match(/^FAILED_PRE.*another key/);
  });

  it('W1: delivers each event once and in order while slots migrate and keys are pinned', async () => {
    const keys = ['{m}/pinned', '{m}/other', ...'abcdef'.split('').map((name) => `{${name}}/`)];
    const ofPrefix = await openEverywhere({ key: '{', prefix: true });
    const ofKey = await openEverywhere({ key: '{m}/pinned' });
    const ofTag = await openEverywhere({ key: '{m}/other', prefix: true });
    const early = ofPrefix[0]?.token ?? bytes('');
    const slot = slotOf(bytes('{m}'));
    const home = await ownerOf(client, slot);
    const key = Buffer.from('{m}/pinned').toString('base64');
    const isSettled = async (): Promise<boolean> => {
      const { migrations, pins } = await client.topology();
      const isPinned = pins.every(({ state, shardId }) => state === 'pinned' && shardId !== home);
      return isPinned && migrations.every(({ endedMs }) => endedMs > 0);
    };
    const events = await countDuring(keys, async () => {
      await client.changeCluster({ kind: 'pinKeys', key, isPrefix: false, shard: 3 - home });
      await until(isSettled);
      const divided = await open(1, { key: '{m}', prefix: true }).established();
      await client.changeCluster({ kind: 'unpinKeys', key, isPrefix: false });
      await until(async () => (await client.topology()).pins.length === 0);
      const moves = await Promise.all(
        [...new Set(keys.map((each) => slotOf(bytes(each))))].map(async (first) => {
          const source = await ownerOf(client, first);
          return { source, target: 3 - source, slots: [{ first, last: first }] };
        }),
      );
      await client.changeCluster({ kind: 'startMigrations', moves });
      await until(isSettled);
      await put('{m}end', '.');
      await divided.received('put {m}end .');
      expect(divided.events).not.to.include('reset');
    });
    const resumed = open(4, { key: '{', prefix: true, resumeToken: early });
    const only = (name: string): string[] => events.filter((event) => event.includes(name));
    for (const watch of [...ofPrefix, resumed])
      await expectEvents(watch, [...events, 'put {m}end .']);
    for (const watch of ofKey) await expectEvents(watch, only('pinned'));
    for (const watch of ofTag) await expectEvents(watch, only('other'));
  });

  it('W4: a watcher that never reads delays nobody, and gets RESET when it reads again', async () => {
    const options = { key: 's/', prefix: true };
    const stalled = await open(1, options).established();
    const strict = await open(1, { ...options, strict: true }).established();
    const reading = await open(1, options).established();
    for (const { stream } of [stalled, strict]) stream.pause();
    for (let n = 0; n < 64; n++) {
      await put('s/large', String(n).padEnd(256 * 1024));
      await reading.received(`put s/large ${n}`);
    }
    expect(await readMetric(1, 'watchers_stalled')).to.equal(2);
    for (const { stream } of [stalled, strict]) stream.resume();
    await stalled.received('synced');
    expect(stalled.events.slice(-3)).to.deep.equal(['reset', 'put s/large 63', 'synced']);
    expect(await strict.failure()).to.match(/^OUT_OF_RANGE: the watch has lost events/);
    expect(reading.events).to.have.length(64);
  });

  it('serves more watches on one connection than its limit of calls, and frees them', async () => {
    const connection = connect(2);
    const many = Array.from({ length: 1200 }, () => open(connection, { key: 'f', prefix: true }));
    await Promise.all(many.map((watch) => watch.established()));
    await put('fan', 'out');
    await Promise.all(many.map((watch) => watch.received('put fan out')));
    const last = await open(connection, { key: 'last' }).established();
    for (const { stream } of many) stream.cancel();
    await until(async () => (await readMetric(2, 'watchers')) === 1);
    await put('last', '1');
    await last.received('put last 1');
  });

  it('continues on the other nodes when a leader is killed, and from its token', async () => {
    const options = { key: 'k/', prefix: true };
    const all = await openEverywhere(options);
    const leader = await cluster.leaderOf('k/0');
    const events = await countDuring(['k/0', 'k/1', 'k/2', 'k/3'], async (load) => {
      await all[leader - 1]?.received('put k/0 3');
      // Events must be in flight at the kill.
      await load.withoutPauses(() => cluster.kill(leader));
    });
    const [lost] = all.splice(leader - 1, 1);
    expect(await lost?.failure()).to.match(/^UNAVAILABLE/);
    for (const watch of all) await expectEvents(watch, events);
    // The restarted node has no history, so it must ask the other replicas.
    await cluster.restart(leader);
    await cluster.waitUntilHealthy();
    const resumed = open(leader, {
      ...options,
      current: true,
      resumeToken: lost?.token ?? bytes(''),
    });
    resumed.events.push(...(lost?.events ?? []));
    await expectEvents(resumed, events);
  });

  it('ends with UNAVAILABLE on a node that is cut off, and on one that stops', async () => {
    const [cutOff, stopping] = await openEverywhere({ key: 'p/', prefix: true });
    await cluster.partition([1]);
    expect(await cutOff?.failure()).to.match(/^UNAVAILABLE: (cannot follow shard|.*isolated)/);
    await put('p/1', 'x');
    await stopping?.received('put p/1 x');
    await cluster.heal();
    await cluster.stop(2);
    expect(await stopping?.failure()).to.match(/^UNAVAILABLE: the node is shutting down/);
  });
});
