/** Tests the watch history on disk with three real nodes and a plain gRPC client. */
import { Client, credentials } from '@grpc/grpc-js';
import { expect } from 'chai';
import { randomBytes } from 'node:crypto';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { pollUntil } from '../../../jepsen/shell.js';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { QuorateClient } from '../../../src/client/index.js';
import { slotOf } from '../../../src/slots/slot.js';
import { startCluster, type TestCluster } from '../../../src/testing/index.js';
import { errorOf } from '../../client/support/fake-cluster.js';
import { bytes } from '../support/fixture.js';
import { ownerOf } from '../support/migrating.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { readRestored } from '../support/restored-cluster.js';
import { GrpcWatch, type WatchOptions } from './grpc-watch.js';
import { chooseSize, itAtFullSize } from '../../support/cases.js';

/** The other writes exceed the ring buffer, which holds at most 32 MiB. */
const otherMib = chooseSize({ small: 64, full: 2048 });
const serverOptions = { 'watch-retain': '=2h,4096' };

describe('the watch history of real nodes', function () {
  // On a slow core, the three nodes and the client need about 200 ms for each MiB.
  this.timeout(120_000 + 1000 * otherMib);
  let cluster: TestCluster;
  let client: QuorateClient;
  const cleanups: (() => void)[] = [];

  function open(node: number, options: WatchOptions): Promise<GrpcWatch> {
    const channel = { 'grpc.use_local_subchannel_pool': 1 };
    const connection = new Client(
      cluster.endpoints[node - 1] ?? '',
      credentials.createInsecure(),
      channel,
    );
    const watch = new GrpcWatch(connection, { ...options, strict: true });
    cleanups.push(() => {
      watch.stream.cancel();
      connection.close();
    });
    return watch.established();
  }

  /** Returns the options that resume a watch from the current position. */
  async function leave(options: WatchOptions): Promise<WatchOptions> {
    const { token = bytes(''), stream } = await open(1, options);
    stream.cancel();
    return { ...options, resumeToken: token };
  }

  async function migrateKey(key: Uint8Array): Promise<void> {
    const slot = slotOf(key);
    const source = await ownerOf(client, slot);
    const moves = [{ source, target: 3 - source, slots: [{ first: slot, last: slot }] }];
    await client.changeCluster({ kind: 'startMigrations', moves });
    await pollUntil(30_000, async () => (await ownerOf(client, slot)) !== source);
    expect(await ownerOf(client, slot)).to.equal(3 - source);
  }

  before(async () => {
    cluster = await startCluster({ nodes: 3, shards: 2, serverOptions });
    client = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 30_000 });
  });

  after(async () => {
    for (const cleanUp of cleanups) cleanUp();
    client.close();
    await cluster.close();
  });

  it('H1: gives a strict watch each event once after a migration, many other writes and SIGKILL of all nodes', async () => {
    const key = bytes('config/n');
    const requests = [
      await leave({ key: 'config/', prefix: true }),
      await leave({ key: 'config/n' }),
    ];
    const value = randomBytes(256 * KiB);
    const expected: string[] = [];
    for (let mib = 1; mib <= otherMib; mib++) {
      await client.increment({ key, delta: 1 });
      expected.push(`put config/n ${mib}`);
      if (mib === 8) await migrateKey(key);
      await Promise.all([1, 2, 3, 4].map((n) => client.put({ key: bytes(`other/${n}`), value })));
    }
    await Promise.all(cluster.nodes.map(({ id }) => cluster.kill(id)));
    await Promise.all(cluster.nodes.map(({ id }) => cluster.restart(id)));
    await cluster.waitUntilHealthy();

    const follower = ((await cluster.leaderOf(key)) % 3) + 1;
    const bystander = await open(follower, { key: 'config/n' });
    const resumed = await Promise.all(requests.map((request) => open(follower, request)));
    await client.delete({ key });
    for (const watch of [bystander, ...resumed]) await watch.received('delete config/n');
    expect(bystander.events).to.deep.equal(['delete config/n']);
    for (const { events } of resumed)
      expect(events).to.deep.equal([...expected, 'delete config/n']);

    const reply = await fetch(`http://${cluster.nodes[follower - 1]?.httpAddress}/metrics`);
    const retained = /^quorate_watch_retained_bytes\{prefix=""\} (\d+)$/m.exec(await reply.text());
    expect(Number(retained?.[1]) / MiB)
      .to.be.above(0)
      .and.below(1.1 * otherMib);
  });

  itAtFullSize(
    'rejects a token from before a restore, while a new watch lists the restored keys',
    async () => {
      const directory = mkdtempSync(join(tmpdir(), 'quorate-history-'));
      cleanups.push(() => rmSync(directory, { recursive: true, force: true }));
      const [folder, key] = [join(directory, 'backups'), bytes('saved/key')];
      const request = { prefix: 'saved/' };
      const old = client.watch(request);
      await old.ready;
      const { resumeToken = expect.fail('the watch has no token') } = old;
      old.close();
      await client.put({ key, value: key });
      await new QuorateCommand(cluster.endpoints).expect(
        argv`backup create ${folder}`,
        0,
        /is complete/,
      );
      await readRestored(folder, join(directory, 'restored'), async (restored) => {
        const { code } = await errorOf(restored.watch({ ...request, resumeToken }).ready);
        expect(code).to.equal('KV_TOKEN_MISMATCH');
        const { value: first } = await restored
          .watch({ ...request, current: true })
          [Symbol.asyncIterator]()
          .next();
        expect(first).to.have.deep.nested.property('kv.key', key);
      });
    },
  );
});
