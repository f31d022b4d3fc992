import { createHash, randomBytes } from 'node:crypto';
import { expect } from 'chai';
import { Redis } from 'ioredis';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { QuorateClient } from '../../../src/client/index.js';
import { slotOf } from '../../../src/slots/slot.js';
import { bytes, leaderOf, startCluster, text, type RunningCluster } from '../support/fixture.js';
import { ended, migrate, ownerOf } from '../support/migrating.js';
import { QuorateCommand } from '../support/quorate-command.js';

/** Values are compared by their hashes, so that a failure does not print megabytes. */
function describeEvent(key: string, value: Uint8Array | null): string {
  return `${key} ${value ? createHash('sha1').update(value).digest('hex') : 'delete'}`;
}

describe('a watch of strings in chunks, through a node that does not lead', function () {
  this.timeout(300_000);
  const slot = slotOf(bytes('{s}'));
  let fixture: RunningCluster;
  let redis: Redis;
  let client: QuorateClient;
  /** The event of each write of the current test. */
  let expected: string[];

  before(async () => {
    const flags = { 'watch-retain': '{s}=1h,256' };
    fixture = await startCluster({ redis: true, shards: 2, flags });
    const leader = await leaderOf(fixture.cluster, await ownerOf(fixture.client, slot));
    const { redisPlainAddress = '' } = fixture.cluster.node(1 + (leader % 3));
    redis = new Redis(`redis://${redisPlainAddress}`, { retryStrategy: () => null });
    const endpoints = [fixture.cluster.endpoints[leader % 3] ?? ''];
    client = new QuorateClient({ endpoints, timeoutMs: 60_000 });
  });
  beforeEach(() => (expected = []));
  after(() => {
    redis.disconnect();
    client.close();
    return fixture.stop();
  });

  async function write(command: string, key: string, ...args: (Buffer | number)[]): Promise<void> {
    await redis.call(command, key, ...args);
    expected.push(describeEvent(key, await redis.getBuffer(key)));
  }

  async function moveSlot(): Promise<void> {
    const source = await ownerOf(fixture.client, slot);
    const move = { source, target: 3 - source, first: slot, last: slot };
    const id = await migrate(fixture.client, move);
    expect(await ended(fixture, id)).to.include({ state: 'done' });
  }

  /** Returns the events of a watch, up to the put of the key that ends with `end`. */
  async function collect(watch: ReturnType<QuorateClient['watch']>): Promise<string[]> {
    const events: string[] = [];
    for await (const event of watch) {
      if (event.kind !== 'put' && event.kind !== 'delete') throw new Error(`got ${event.kind}`);
      const key = text(event.kv.key) ?? '';
      if (key.endsWith('end')) break;
      events.push(describeEvent(key, event.kind === 'put' ? event.kv.value : null));
    }
    return events;
  }

  it('D435: follows a pipeline of 1,000 SETBITs, APPENDs and SETRANGEs to its last value', async () => {
    await write('SETBIT', '{s}busy/bits', 8 * 3 * MiB, 1);
    const watch = client.watch({ prefix: '{s}busy/', strict: true });
    await watch.ready;
    const pipeline = redis.pipeline();
    for (let n = 0; n < 500; n++)
      pipeline.setbit('{s}busy/bits', n * 50_001, 1).append('{s}busy/bits', `${n},`);
    for (let n = 0; n < 60; n++)
      pipeline.setrange('{s}busy/bits', (n % 30) * 100 * KiB, randomBytes(100 * KiB));
    expect((await pipeline.exec())?.filter(([error]) => error !== null)).to.deep.equal([]);
    await write('APPEND', '{s}busy/bits', randomBytes(1));
    await redis.set('{s}busy/end', '');
    expect((await collect(watch)).at(-1)).to.equal(expected.at(-1));
  });

  it('D435: resumes with every version of a key that was pinned to another shard', async () => {
    const key = '{p}hot';
    const watch = client.watch({ prefix: '{p', strict: true });
    await watch.ready;
    const { resumeToken } = watch;
    watch.close();
    for (let n = 0; n < 2; n++) await write('SETRANGE', key, n, randomBytes(70 * KiB));
    const target = 3 - (await ownerOf(fixture.client, slotOf(bytes(key))));
    const quorate = new QuorateCommand(fixture.cluster.endpoints);
    await quorate.expect(`slot pin ${key} --shard ${target} --wait`, 0, /pin/);
    await write('SETRANGE', key, 2, randomBytes(70 * KiB));
    const events: string[] = [];
    for await (const event of client.watch({ prefix: '{p', strict: true, resumeToken }))
      if (events.push(event.kind === 'put' ? describeEvent(key, event.kv.value) : event.kind) === 3)
        break;
    expect(events).to.deep.equal(expected);
  });

  it('D437: resumes with every version after removals, migrations and a restart of all nodes', async () => {
    const prefix = '{s}late/';
    const live = client.watch({ prefix, strict: true });
    await live.ready;
    const { resumeToken } = live;
    const collecting = collect(live);
    const [page = '', log = '', replaced = ''] = ['page', 'log', 'old'].map((key) => prefix + key);
    await write('SETBIT', page, 8 * MiB - 1, 1);
    for (let round = 0; round < 2; round++) {
      for (let n = 0; n < 3; n++) {
        await write('SETRANGE', page, n * 50 * KiB, randomBytes(100 * KiB));
        await write('APPEND', log, randomBytes(70 * KiB));
        await write('APPEND', replaced, randomBytes(70 * KiB));
      }
      await write('SET', replaced, randomBytes(10));
      if (round === 1) await write('DEL', log);
      await moveSlot();
    }
    await redis.set(`${prefix}end`, '');
    expect(await collecting).to.deep.equal(expected);
    const resume = (): Promise<string[]> =>
      collect(client.watch({ prefix, strict: true, resumeToken }));
    expect(await resume()).to.deep.equal(expected);

    // The restart empties the history in memory, and the cached versions.
    const { cluster } = fixture;
    await Promise.all([1, 2, 3].map((node) => cluster.terminate(node)));
    for (const node of [1, 2, 3]) cluster.startNode(node);
    await cluster.waitUntilReady(120_000);
    expect(await resume()).to.deep.equal(expected);
  });
});
