import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import type { IncomingMessage } from 'node:http';
import { get } from 'node:https';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { expect } from 'chai';
import {
  createCertificates,
  enableAccessControl,
  type LocalCertificates,
} from '../../../src/cli/local/secure.js';
import { addToken } from '../../../src/cli/security/auth-steps.js';
import { QuorateClient, type ClientOptions, type Range } from '../../../src/client/index.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { rpc } from '../../../src/wire/rpc.js';
import { errorOf } from '../../client/support/fake-cluster.js';
import { chooseSize } from '../../support/cases.js';
import { parseMetrics, valueOf } from '../../support/prometheus-text.js';
import { bytes } from '../support/fixture.js';
import { migrate, migrationOf } from '../support/migrating.js';
import { warmHosts } from '../support/node-hosts.js';

/** At both sizes, the keys with their values fill more than a page of each shard, and of the reply. */
const { keyCount, value, lastKeys } = chooseSize({
  small: {
    keyCount: 4000,
    value: Buffer.alloc(400, 'v'),
    lastKeys: ['key/2999', 'key/2998', 'key/2997'],
  },
  full: { keyCount: 60_000, value: bytes('v'), lastKeys: ['key/29999', 'key/29998', 'key/29997'] },
});
const keys = Array.from({ length: keyCount }, (_, n) => `key/${n}`).sort();
const rareKeys = Array.from({ length: 10 }, (_, n) => `rare/${n}`);
/** Their values exceed what a connection buffers, so that a stream stays open while it is not read. */
const largeKeys = Array.from({ length: 48 }, (_, n) => `large/${10 + n}`);
const largeValue = Buffer.alloc(500_000, 'v');

let cluster: LocalCluster;
let certificates: LocalCertificates;
let adminToken: string | undefined;
let options: ClientOptions;
let client: QuorateClient;

async function readKeys(
  request: Range,
  through = client,
  onPage = (): Promise<unknown> => Promise.resolve(),
): Promise<readonly string[]> {
  const found: string[] = [];
  for await (const { kvs = [] } of through.range(request)) {
    found.push(...kvs.map(({ key }) => Buffer.from(key).toString()));
    await onPage();
  }
  return found;
}

async function countOpenViews(): Promise<number> {
  const ca = readFileSync(join(certificates.user, 'ca.crt'));
  const headers = { authorization: `Bearer ${adminToken}` };
  let count = 0;
  for (const { httpAddress } of cluster.nodes) {
    const request = get(`https://${httpAddress}/metrics`, {
      ca,
      headers,
      servername: 'node.quorate',
    });
    const [response] = (await once(request, 'response')) as [IncomingMessage];
    const families = parseMetrics(await text(response));
    for (const queue of ['open_ranges', 'views_for_peers'])
      count += valueOf(families, 'quorate_queue_length', { queue });
  }
  return count;
}

// Each of the four nodes lacks a replica of one shard, which it must read on another node.
describe('ranges on a real cluster with access control', function () {
  this.timeout(120_000);
  let directory: string;

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-range-'));
    certificates = await createCertificates(directory);
    const flags = { tls: certificates.node };
    const layout = { nodes: 4, shards: 4, replicas: 3 };
    cluster = await LocalCluster.start({
      launcher: warmHosts,
      ...layout,
      basePort: 0,
      directory,
      flags,
    });
    adminToken = await enableAccessControl(cluster, certificates);
    options = { endpoints: cluster.endpoints, tls: certificates.user, timeoutMs: 60_000 };
    client = new QuorateClient(options);
    for (const key of largeKeys) await client.put({ key: bytes(key), value: largeValue });
  });

  // All operations of a batch share one deadline, so a single batch would test the machine's speed.
  const puts = [...keys, ...rareKeys].map((key) => ({ put: { key: bytes(key), value } }));
  for (let from = 0; from < puts.length; from += 10_000)
    before(`load keys from number ${from}`, async () => {
      const results = await client.batch(puts.slice(from, from + 10_000));
      expect(results.find(({ error }) => error)?.error?.message).to.equal(undefined);
    });

  after(async () => {
    client?.close();
    await cluster?.stop();
    rmSync(directory, { recursive: true, force: true });
  });

  it('returns thousands of keys in order, and parts of them in reverse', async () => {
    expect(await readKeys({ prefix: 'key/' })).to.eql(keys);
    const bounds = { start: 'key/2', end: 'key/3', reverse: true, limit: 3 };
    expect(await readKeys(bounds)).to.eql(lastKeys);
  });

  it('D155: answers 100 concurrent callers exactly while slots migrate', async () => {
    expect(await readKeys({ prefix: 'rare/' })).to.eql(rareKeys);
    const id = await migrate(client, { source: 1, target: 2, first: 0, last: 300 });
    const callers = Array.from({ length: 100 }, () => readKeys({ prefix: 'rare/' }));
    for (const found of await Promise.all(callers)) expect(found).to.eql(rareKeys);
    await cluster.waitFor('the end of the migration', 90_000, async () => {
      expect(await readKeys({ prefix: 'rare/' })).to.eql(rareKeys);
      return (await migrationOf(client, id)).endedMs > 0;
    });
  });

  it('D550: lets consumers page through a queue over all shards without skipping a job', async () => {
    const jobs = Array.from(
      { length: chooseSize({ small: 120, full: 300 }) },
      (_, n) => `jobs/${1000 + n}`,
    );
    const producer = { isDone: false };
    const produce = async (): Promise<void> => {
      const writes = jobs.map((key) => ({ put: { key: bytes(key), value: bytes('v') } }));
      while (writes.length > 0) await client.txn({ then: writes.splice(0, 5) });
    };
    const consume = async (limit: number): Promise<void> => {
      const seen: string[] = [];
      for (let isDrained = false; !isDrained;) {
        const { isDone } = producer;
        const page = await readKeys({ prefix: 'jobs/', start: `${seen.at(-1) ?? ''}\0`, limit });
        seen.push(...page);
        isDrained = isDone && page.length === 0;
      }
      expect(seen).to.eql(jobs);
    };
    await Promise.all([
      produce().finally(() => (producer.isDone = true)),
      ...[0, 0, 12].map(consume),
    ]);
  });

  it('closes the views of a client that stops reading and then disconnects', async () => {
    const stalled = new QuorateClient(options);
    try {
      await stalled.range({ prefix: 'large/' }).next();
      expect(await readKeys({ prefix: 'rare/' })).to.eql(rareKeys);
      expect(await countOpenViews()).to.be.above(0);
    } finally {
      stalled.close();
    }
    // The limit is below the 30 s after which idle views close anyway.
    await cluster.waitFor('closed views', 20_000, async () => (await countOpenViews()) === 0);
  });

  it('lets a user read only permitted prefixes, and open no view of a shard', async () => {
    const read = [Buffer.from('rare/').toString('base64')];
    const role = { name: 'reader', read, write: [], backup: false, operate: false };
    await client.changeCluster({ kind: 'setRole', ...role });
    await client.changeCluster({ kind: 'setUser', name: 'reader', roles: ['reader'] });
    const { token } = await addToken(client, 'reader', 1);
    const reader = new QuorateClient({ ...options, token });
    const open = { shardId: 1, start: bytes(''), end: bytes('') };
    try {
      for (const endpoint of cluster.endpoints)
        await cluster.waitFor('the refusal of a known user', 20_000, async () => {
          const { code } = await errorOf(
            reader.at(endpoint, rpc.shardView, { viewId: 'a', open }, {}),
          );
          return code === 'KV_FORBIDDEN';
        });
      expect(await readKeys({ start: 'rare/8', end: 'rare0' }, reader)).to.eql([
        'rare/8',
        'rare/9',
      ]);
      expect((await errorOf(readKeys({ start: 'rare/8' }, reader))).code).to.equal('KV_FORBIDDEN');
    } finally {
      reader.close();
    }
  });

  it('continues after its last key when the node that serves it is killed', async () => {
    const fresh = new QuorateClient(options);
    let killed: Promise<void> | undefined;
    try {
      const found = await readKeys({ prefix: 'large/' }, fresh, () => (killed ??= cluster.kill(1)));
      expect(found).to.eql(largeKeys);
    } finally {
      fresh.close();
    }
  });
});
