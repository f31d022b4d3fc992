/**
 * These tests run on x64, and start nodes for arm64.
 *
 * @needsSystem The nodes run in the emulated system that `npm run test:arm64` prepares.
 */
import { expect } from 'chai';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { Redis } from 'ioredis';
import { Ballast } from '../../jepsen/ballast.js';
import { emulatedNode, installation } from '../../scripts/arm64/paths.js';
import { defaultServerEntryPoint, type LocalCluster } from '../../src/testing/local-cluster.js';
import { shard, withCluster } from '../processes/support/fixture.js';
import { QuorateCommand } from '../processes/support/quorate-command.js';
import { releases, withRecordedDirectory } from '../release/recorded-directory.js';
import { readRedisEntries, withRedis } from '../release/recorded-redis.js';
import { stateOf } from '../release/recorded-state.js';

const arm64 = { execPath: emulatedNode, program: join(installation, 'dist/src/main.js') };
const x64 = { execPath: process.execPath, program: defaultServerEntryPoint };
const arm64LogLine = /"version":"9\.10\.\d+","arch":"arm64"/;
const waitMsMax = 300_000;
const check = 'cluster check --timeout 45s';
/**
 * An emulated node stalls while its code is translated, so the election timeout is 5 s. The short log
 * requires a snapshot, and the small engine writes tables early.
 */
const flags = {
  'tick-ms': '100',
  'election-ticks': '50',
  'log-kept-mib': '1',
  'engine-memory-mib': '16',
};

const readLog = (cluster: LocalCluster, node: number): string =>
  readFileSync(cluster.node(node).logFile, 'utf8');

const waitForLog = (cluster: LocalCluster, node: number, line: RegExp): Promise<void> =>
  cluster.waitFor(`node ${node} logs ${line.source}`, waitMsMax, () =>
    Promise.resolve(line.test(readLog(cluster, node))),
  );

/** Writes three keys with commands whose results could depend on the processor. */
async function writeRedisValues(address: string | undefined): Promise<void> {
  const redis = new Redis(`redis://${address}`);
  try {
    await redis.hset('hash', 'field', '0.5');
    expect(await redis.hincrbyfloat('hash', 'field', 0.25)).to.equal('0.75');
    expect(await redis.zadd('scores', -1.5, 'low', 1e300, 'high')).to.equal(2);
    expect(await redis.incrby('counter', -(2 ** 40))).to.equal(-(2 ** 40));
  } finally {
    redis.disconnect();
  }
}

describe('a node on arm64', function () {
  this.timeout(3 * waitMsMax);

  for (const release of releases)
    it(`opens the data that a release wrote on x64: ${release}`, () =>
      withRecordedDirectory(
        release,
        {
          ...arm64,
          flags: { 'tick-ms': flags['tick-ms'] },
          startMsMax: waitMsMax,
          clientTimeoutMs: waitMsMax,
          wallMs: ({ recordedMs }) => recordedMs,
        },
        async ({ cluster, client, recorded }) => {
          await waitForLog(cluster, 1, arm64LogLine);
          // Later versions have added settings, so those are not compared.
          const { settings } = recorded.state;
          expect({ ...(await stateOf(client)), settings }).to.deep.equal(recorded.state);
          if (recorded.redis !== undefined)
            expect(await withRedis(cluster, readRedisEntries)).to.deep.equal(recorded.redis);
        },
      ));

  it('joins two x64 nodes, installs a snapshot, leads, passes `cluster check`, and leaves files that x64 reads', () =>
    withCluster({ nodes: 2, redis: true, flags }, async ({ cluster, client }) => {
      const quorate = new QuorateCommand(cluster.endpoints);
      // The emulated node connects many seconds after it has joined, and a suspect node gets no replica.
      for (const name of ['downAfterMs', 'suspectAfterMs'])
        await quorate.expect(`cluster settings ${name} ${waitMsMax}`, 0, /ok/);
      await new Ballast(client, 'before-', 16).fill();

      Object.assign(cluster, arm64);
      const { node, directory, redisPlainAddress } = await cluster.addNode();
      await waitForLog(cluster, node, arm64LogLine);
      await quorate.expect(`shard add-replica ${shard} --node ${node}`, 0, /ok/);
      const installed = new RegExp(`"group":${shard},.*snapshot installed`);
      await waitForLog(cluster, node, installed);
      await cluster.waitFor('the node is a voter', waitMsMax, async () => {
        const groups = (await cluster.status(node))?.groups ?? [];
        return groups.some(({ groupId, voters }) => groupId === shard && voters.includes(node));
      });
      await quorate.expect(check, 0, /ok: 1 shard, 3 replicas, 512 keys/);

      await quorate.expect(`shard transfer-leader ${shard} --to ${node} --timeout 45s`, 0, /^ok/);
      await writeRedisValues(redisPlainAddress);
      expect(await cluster.leader(shard)).to.equal(node);
      await quorate.expect(check, 0, /ok: 1 shard, 3 replicas, 515 keys/);

      await cluster.terminate(node);
      expect(readdirSync(join(directory, 'state')).join()).to.contain('.sst');
      const arm64Log = readLog(cluster, node);
      Object.assign(cluster, x64);
      cluster.startNode(node);
      await waitForLog(cluster, node, /"arch":"x64"/);
      await cluster.waitUntilReady(waitMsMax);
      await quorate.expect(check, 0, /ok: 1 shard, 3 replicas, 515 keys/);
      // A second snapshot would have replaced the files that the arm64 node wrote.
      expect(readLog(cluster, node).replace(arm64Log, '')).not.to.match(installed);
    }));
});
