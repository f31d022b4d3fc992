/** Tests the ways from older data to the serving level in which not all nodes start on this version at once. */
import { expect } from 'chai';
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { QuorateClient } from '../../src/client/index.js';
import { servingClusterLevel } from '../../src/config/level.js';
import {
  defaultServerEntryPoint as today,
  type LocalCluster,
} from '../../src/testing/local-cluster.js';
import { FrameKind } from '../../src/transport/frame.js';
import { rpc } from '../../src/wire/rpc.js';
import { itAtFullSize } from '../support/cases.js';
import { errorOf } from '../client/support/fake-cluster.js';
import { bytes } from '../processes/support/fixture.js';
import { argv, QuorateCommand } from '../processes/support/quorate-command.js';
import { startCounting } from './counting.js';
import { OldPeer } from './old-peer.js';
import {
  expectRecordedWrites,
  prepareRecordedCluster,
  startMsMax,
  startNodes,
  type OpenedCluster,
} from './recorded-clusters.js';
import { describeStoppedNode } from './recorded-engine.js';
import { withRedis } from './recorded-redis.js';
import { loadPreviousRelease, previousVersion, type Version } from './released-versions.js';

/** The highest level of 0.5.0. */
const oldLevel = 7;

async function withKilledCluster(
  version: Version,
  run: (opened: OpenedCluster) => Promise<void>,
): Promise<void> {
  const opened = await prepareRecordedCluster(version, 'killed');
  try {
    await run(opened);
  } finally {
    await opened.stop();
  }
}

async function withClientOf(
  cluster: LocalCluster,
  node: number,
  use: (client: QuorateClient) => Promise<unknown>,
): Promise<void> {
  const endpoints = [cluster.node(node).clientAddress];
  const client = new QuorateClient({ endpoints, timeoutMs: 45_000 });
  await use(client).finally(() => client.close());
}

async function restartOn(cluster: LocalCluster, node: number, program: string): Promise<void> {
  await cluster.terminate(node);
  cluster.program = program;
  await startNodes(cluster, [node]);
}

async function waitForLog(cluster: LocalCluster, node: number, line: RegExp): Promise<void> {
  await cluster.waitFor(`node ${node} logs ${line.source}`, startMsMax, async () => {
    const isStarted = (await cluster.status(node)) !== undefined;
    return isStarted && line.test(readFileSync(cluster.node(node).logFile, 'utf8'));
  });
}

function waitForServingLevel(cluster: LocalCluster): Promise<void> {
  return cluster.waitFor('the level is raised', startMsMax, async () => {
    const { level } = await cluster.admin.topology({ timeoutMs: startMsMax });
    return level === servingClusterLevel;
  });
}

/** Expects that a node is not ready and serves no keys, and that it names the right way to upgrade. */
async function expectRefusals(cluster: LocalCluster, node: number): Promise<void> {
  const reason = /the cluster has level \d, .* stop all nodes and start this version on each/;
  const { httpAddress, clientAddress } = cluster.node(node);
  const response = await fetch(`http://${httpAddress}/readyz`);
  expect(await response.text()).to.match(reason);
  expect(response.status).to.equal(503);
  const put = { key: bytes('refused'), value: bytes('1') };
  const error = await errorOf(cluster.admin.at(clientAddress, rpc.put, put, {}));
  expect(error).to.include({ code: 'KV_UNAVAILABLE', outcome: 'notApplied' });
  expect(error.message).to.match(reason);
  const groups = (await cluster.status(node))?.groups ?? [];
  expect(groups.map(({ role }) => role))
    .to.have.length(3)
    .and.not.include('leader');
}

/** Forces the chosen groups to continue from a stopped node alone. */
async function recoverGroups(
  { cluster, directory }: OpenedCluster,
  node: number,
  groups: readonly number[],
): Promise<void> {
  const quorate = new QuorateCommand();
  const data = argv`--data-directory ${cluster.node(node).directory}`;
  const [listFile, planFile] = [join(directory, 'list.json'), join(directory, 'plan.json')];
  writeFileSync(listFile, JSON.stringify(await quorate.json(argv`recover list ${data}`)));
  const { out } = await quorate.expect(argv`recover plan ${listFile}`, 0, /recoveries/);
  const plan = JSON.parse(out) as { readonly recoveries: readonly { readonly group: number }[] };
  const recoveries = plan.recoveries.filter(({ group }) => groups.includes(group));
  writeFileSync(planFile, JSON.stringify({ ...plan, recoveries }));
  await quorate.expect(argv`recover apply --plan ${planFile} ${data} --yes`, 0, /./);
}

/** downtime-upgrade.test.ts calls this, because the recordings share their ports and so cannot run in parallel files. */
export function describeLevelRaise(): void {
  describeRolledCluster();
  describeLoneNode();
}

function describeRolledCluster(): void {
  describe(`a rolling upgrade from ${previousVersion} that still has level ${oldLevel}`, function () {
    this.timeout(300_000);
    let released: string;

    before(async function () {
      released = (await loadPreviousRelease(this)).server;
    });

    itAtFullSize(
      `raises the level with its first node, fails no request, and can go back to ${previousVersion} but not to 0.5.0`,
      () =>
        withKilledCluster('0.5.0', async (opened) => {
          const { cluster, client } = opened;
          cluster.program = released;
          await startNodes(cluster);
          expect((await client.topology()).level).to.equal(oldLevel);
          const values = await expectRecordedWrites(opened, client);
          await startCounting({ today: client }).stopAfter(async (load) => {
            await load.waitForSteps(1, startMsMax);
            await restartOn(cluster, 1, today);
            await waitForServingLevel(cluster);
            await load.waitForSteps(3, startMsMax);
            await cluster.terminate(1);
            const reply = await new OldPeer(cluster, 1, oldLevel).greet(cluster.node(2));
            expect(reply).to.include({ accepted: false, code: 'TOO_OLD' });
            cluster.program = released;
            await startNodes(cluster, [1]);
            await load.waitForSteps(3, startMsMax);
          });
          // The load has added four counters.
          await new QuorateCommand(cluster.endpoints).expect(
            'cluster check --timeout 45s',
            0,
            new RegExp(`^ok: 2 shards, 6 replicas, ${values.size + 4} keys`),
          );
        }),
    );

    itAtFullSize(
      'D925, D927: leaves the service to the old node while another is dead, and raises the level with the next node',
      () =>
        withKilledCluster('0.5.0', async (opened) => {
          const { cluster, client, directory } = opened;
          // Node 3 is behind in every group, so node 1 wins all elections.
          cluster.startNode(3);
          cluster.program = released;
          await startNodes(cluster, [1]);
          await waitForLog(cluster, 3, /node 2.*cannot raise the cluster level yet/);
          await expectRefusals(cluster, 3);
          await withClientOf(cluster, 1, (old) => expectRecordedWrites(opened, old));
          expect((await client.topology()).level).to.equal(oldLevel);

          const quorate = new QuorateCommand([cluster.node(1).clientAddress]);
          const [location, dump] = [join(directory, 'backup'), join(directory, 'dump.jsonl')];
          mkdirSync(location);
          writeFileSync(dump, '{"key":"loaded","value":"1"}\n');
          for (const line of [
            argv`backup create ${location}`,
            argv`kv load ${dump}`,
            argv`kv dump ${join(directory, 'snapshot.jsonl')}`,
            argv`kv dump --scan ${join(directory, 'scan.jsonl')}`,
          ])
            await quorate.expect(line, 1, /needs cluster level 8, and this cluster has level 7/);
          expect(readdirSync(location)).to.deep.equal([]);

          await restartOn(cluster, 1, today);
          await waitForServingLevel(cluster);
          await expectRecordedWrites(opened, client);
        }),
    );
  });
}

function describeLoneNode(): void {
  describe('a single node of this version on older data', function () {
    this.timeout(300_000);

    it('D924, D926: stays isolated among nodes of 0.5.0, is not ready, and writes nothing new', () =>
      withKilledCluster('0.5.0', async ({ cluster }) => {
        const { directory } = cluster.node(1);
        const before = await describeStoppedNode(directory);
        const peers = [2, 3].map((node) => new OldPeer(cluster, node, oldLevel));
        try {
          for (const peer of peers) await peer.listen();
          cluster.startNode(1);
          await waitForLog(cluster, 1, /A rolling upgrade works only from/);
          await cluster.waitFor('the node has left each peer', startMsMax, () =>
            Promise.resolve(peers.every(({ endedConnections }) => endedConnections.length > 0)),
          );
          for (const peer of peers) {
            // TOO_OLD would make a real node of 0.5.0 report that it is not ready.
            const reply = await peer.greet(cluster.node(1));
            expect(reply).to.include({ accepted: false, code: 'SKIPPED_RELEASE' });
            expect(reply.message).to.include('stop all nodes, and start the new version on each');
          }
          await expectRefusals(cluster, 1);
          await cluster.terminate(1);
        } finally {
          for (const peer of peers) peer.close();
        }
        const received = peers.flatMap(({ endedConnections }) => endedConnections.flat());
        expect([...new Set(received)]).to.deep.equal([FrameKind.hello]);
        expect(await describeStoppedNode(directory)).to.deep.equal(before);
      }));

    it('D924, D928: serves and writes nothing while the metadata group lacks its quorum, and all keys after `quorate recover`', () =>
      withKilledCluster('0.1.0', async (opened) => {
        const { cluster, client } = opened;
        const { directory } = cluster.node(1);
        const flags = { 'watch-retain': 'kept=1d,16' };
        // The node is then the only voter of the shards, so that nothing but the level holds it back.
        await recoverGroups(opened, 1, [1, 2]);
        const before = await describeStoppedNode(directory);
        cluster.startNode(1, flags);
        await waitForLog(cluster, 1, /cannot raise the cluster level yet/);
        await expectRefusals(cluster, 1);
        const refusal = await withRedis(cluster, (redis) => redis.get('filled-0').catch(String));
        expect(refusal).to.include('the cluster has level 3');
        await cluster.terminate(1);
        expect(await describeStoppedNode(directory)).to.deep.equal(before);

        await recoverGroups(opened, 1, [0]);
        cluster.startNode(1, flags);
        await cluster.waitUntilReady(startMsMax);
        await expectRecordedWrites(opened, client);
        expect((await client.topology()).level).to.equal(servingClusterLevel);
      }));
  });
}
