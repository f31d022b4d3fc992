import { createReadStream, readFileSync } from 'node:fs';
import { appendFile } from 'node:fs/promises';
import { join } from 'node:path';
import { expect } from 'chai';
import { findUp } from '../../../src/config/find-up.js';
import { writeDump, loadDump } from '../../../src/cli/kv/load-dump.js';
import { KvError, QuorateClient } from '../../../src/client/index.js';
import { chooseSize, itAtFullSize } from '../../support/cases.js';
import { noProgress, startLoadForEach, withLoad } from '../support/background-load.js';
import {
  bytes,
  expectEqualReplicas,
  findRoles,
  followerOf,
  leaderOf,
  shard,
  shareCluster,
  text,
  withCluster,
} from '../support/fixture.js';

/** Counts the outcomes of a client's increments. Every acknowledged increment must survive. */
class Counter {
  acknowledged = 0;
  unknown = 0;
  private readonly client: QuorateClient;
  private readonly key: Uint8Array;

  constructor(client: QuorateClient, key: string) {
    this.client = client;
    this.key = bytes(key);
  }

  async increment(): Promise<unknown> {
    try {
      await this.client.increment({ key: this.key, delta: 1 });
      return ++this.acknowledged;
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
      if (error.outcome === 'unknown') this.unknown += 1;
      return noProgress;
    }
  }
}

describe('a cluster of real processes', function () {
  this.timeout(120_000);
  const flags = { 'log-kept-mib': '1', 'segment-mib': '1' };
  const withSharedCluster = shareCluster({ hasDefaultTimers: true, flags });

  it('accepts writes and linearizable reads on every node', async () => {
    await withSharedCluster(async ({ cluster }) => {
      for (const { clientAddress, node } of cluster.nodes) {
        const one = new QuorateClient({ endpoints: [clientAddress] });
        await one.put({ key: bytes(`from-${node}`), value: bytes('x') });
        for (const other of cluster.nodes) {
          const reader = new QuorateClient({ endpoints: [other.clientAddress] });
          const reply = await reader.get({ key: bytes(`from-${node}`) });
          expect(reply.found, `written at ${node}, read at ${other.node}`).to.equal(true);
          reader.close();
        }
        one.close();
      }
    });
  });

  it('R50: loses no acknowledged write and applies no retry twice when leaders are killed under load', async () => {
    await withSharedCluster(async (fixture) => {
      const { cluster, client } = fixture;
      const counters = Array.from({ length: 8 }, (_, n) => {
        const own = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 20_000 });
        return { own, counter: new Counter(own, `counter-${n}`) };
      });
      const load = startLoadForEach(counters, 50, ({ counter }) => counter.increment());
      await load.stopAfter(async () => {
        for (let round = 0; round < chooseSize({ small: 2, full: 3 }); round++) {
          const leader = await leaderOf(cluster);
          // Increments must be in flight at the kill, so that clients retry them.
          await load.withoutPauses(() => cluster.kill(leader));
          await load.waitForSteps(2, 20_000);
          cluster.startNode(leader);
          await cluster.waitUntilReady(30_000);
        }
      });
      for (const [n, { own, counter }] of counters.entries()) {
        const reply = await client.get({ key: bytes(`counter-${n}`) });
        const value = Number(text(reply.kv?.value));
        expect(value, `counter ${n}`).to.be.within(
          counter.acknowledged,
          counter.acknowledged + counter.unknown,
        );
        own.close();
      }
      await expectEqualReplicas(fixture);
    });
  });

  it('R02: keeps every acknowledged write when all nodes are killed at once', async () => {
    await withSharedCluster(async (fixture) => {
      const { cluster, client } = fixture;
      const written: string[] = [];
      for (let n = 0; n < 200; n++) {
        await client.put({ key: bytes(`key-${n}`), value: bytes(String(n)) });
        written.push(`key-${n}`);
      }
      await Promise.all(cluster.nodes.map(({ node }) => cluster.kill(node)));
      for (const { node } of cluster.nodes) cluster.startNode(node);
      await cluster.waitUntilReady(30_000);
      for (const [n, key] of written.entries()) {
        const reply = await client.get({ key: bytes(key) });
        expect(text(reply.kv?.value), key).to.equal(String(n));
      }
      await expectEqualReplicas(fixture);
    });
  });

  it('rejects writes as not applied without a majority, and recovers when the majority returns', async () => {
    await withSharedCluster(async ({ cluster, client }) => {
      await client.put({ key: bytes('a'), value: bytes('1') });
      const leader = await leaderOf(cluster);
      const others = cluster.nodes.filter(({ node }) => node !== leader).map(({ node }) => node);
      await Promise.all(others.map((node) => cluster.kill(node)));
      const alone = new QuorateClient({ endpoints: [cluster.node(leader).clientAddress] });
      const error = await alone
        .put({ key: bytes('b'), value: bytes('2') }, { timeoutMs: 4000 })
        .then(
          () => undefined,
          (reason: unknown) => reason,
        );
      expect(error).to.be.instanceOf(KvError);
      for (const node of others) cluster.startNode(node);
      await cluster.waitUntilReady(30_000);
      expect(text((await client.get({ key: bytes('a') })).kv?.value)).to.equal('1');
      await client.put({ key: bytes('c'), value: bytes('3') });
      alone.close();
    });
  });

  it('fails no request when the leader shuts down, because it transfers leadership first', async () => {
    await withSharedCluster(async ({ cluster }) => {
      const { leader, follower } = await findRoles(cluster);
      const client = new QuorateClient({
        endpoints: [cluster.node(follower).clientAddress],
        timeoutMs: 20_000,
      });
      const counter = new Counter(client, 'n');
      await withLoad(
        { perSecond: 50 },
        () => counter.increment(),
        async (load) => {
          // An increment must be in flight during the transfer.
          await load.withoutPauses(() => cluster.terminate(leader));
          await load.waitForSteps(5, 20_000);
        },
      );
      expect(counter.unknown).to.equal(0);
      client.close();
    });
  });

  itAtFullSize('loads the sample records and dumps them unchanged', async () => {
    await withCluster({ nodes: 1 }, async ({ client, directory }) => {
      const sample = findUp('test/data/packages-1000.jsonl');
      const { records } = await loadDump(client, createReadStream(sample));
      expect(records).to.equal(1000);
      const file = join(directory, 'dump.jsonl');
      const write = (lines: string): Promise<void> => appendFile(file, lines);
      expect(await writeDump(client, write, { prefix: new Uint8Array() })).to.equal(1000);
      const normalized = (path: string): string[] =>
        readFileSync(path, 'utf8')
          .trimEnd()
          .split('\n')
          .map((line) => JSON.stringify(JSON.parse(line)))
          .sort();
      expect(normalized(file)).to.deep.equal(normalized(sample));
      const lines = readFileSync(file, 'utf8').trimEnd().split('\n');
      const middle: unknown = JSON.parse(lines[499] ?? '');
      const afterKey = bytes(String(Object(middle).key));
      let rest = 0;
      for await (const page of client.scan({ afterKey })) rest += page.kvs?.length ?? 0;
      expect(rest).to.equal(500);
    });
  });

  itAtFullSize(
    'sends a snapshot to a follower that was down for longer than the log is retained',
    async () => {
      await withSharedCluster(async (fixture) => {
        const { cluster, client } = fixture;
        const away = await followerOf(cluster);
        const findGroup = async (node: number) =>
          (await cluster.status(node))?.groups.find((each) => each.groupId === shard);
        const lastIndex = (await findGroup(await leaderOf(cluster)))?.lastIndex ?? Infinity;
        await cluster.kill(away);
        const value = Buffer.alloc(64 * 1024, 'v');
        for (let n = 0; n < 160; n++) await client.put({ key: bytes(`big-${n % 20}`), value });
        const group = await findGroup(await leaderOf(cluster));
        expect(group?.firstIndex, 'the log was compacted').to.be.above(lastIndex + 50);
        cluster.startNode(away);
        await cluster.waitUntilReady(30_000);
        await expectEqualReplicas(fixture);
      });
    },
  );
});
