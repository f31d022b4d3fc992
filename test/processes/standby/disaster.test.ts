import { expect } from 'chai';
import { join } from 'node:path';
import { prepareProgram } from '../../../scripts/application-programs.js';
import { sumBy } from '../../../src/runtime/collections.js';
import { chooseSize, itAtFullSize } from '../../support/cases.js';
import { RunningProgram } from '../applications/running-program.js';
import { isInstalled } from '../deploy/deploy-files.js';
import { withLoad } from '../support/background-load.js';
import { bytes, leaderOf } from '../support/fixture.js';
import { argv } from '../support/quorate-command.js';
import { RecoverySites, type Site } from '../support/recovery-sites.js';
import { S3Server } from '../support/s3-server.js';
import { splitShard } from './split-shard.js';
import { askRedis, follow, moveLeader, waitMs, waitUntilApplied } from './standby-sites.js';

const accounts = Array.from({ length: 16 }, (_, n) => `account:${n}`);
/** This many jobs are enqueued after the workers have stopped, so that the standby gets a backlog. */
const backlog = 50;

/** Returns the DUMP of each key without a TTL. The locks of BullMQ may expire between two readings. */
async function dumpKeys(site: Site): Promise<ReadonlyMap<string, unknown>> {
  const [keys] = (await askRedis(site, ['KEYS *'])) as [readonly string[]];
  const commands = keys.flatMap((key) => [`PTTL ${key}`, `DUMP ${key}`]);
  const replies = await askRedis(site, commands);
  return new Map(
    keys.flatMap((key, n) => (replies[2 * n] === -1 ? [[key, replies[2 * n + 1]] as const] : [])),
  );
}

describe('a standby whose primary is lost under load', function () {
  this.timeout(600_000);
  const s3 = new S3Server();
  const programs: RunningProgram[] = [];
  let sites: RecoverySites;

  beforeEach(() => (sites = new RecoverySites()));
  afterEach(async () => {
    for (const program of programs.splice(0)) program.kill();
    await s3.stop();
    await sites.stop();
  });

  function startBullMq({ cluster, directory }: Site, role: 'work' | 'produce'): RunningProgram {
    const url = `redis://${cluster.node(1).redisPlainAddress}`;
    const { env, ...invocation } = prepareProgram('queues/bullmq.cjs', url, role);
    const variables = { ...env, WORKERS: '2', DONE_FILE: join(directory, 'done') };
    const program = new RunningProgram({ ...invocation, env: variables });
    programs.push(program);
    return program;
  }

  /** Splits a shard and kills its leaders. Node 1 stays up, because BullMQ is connected to it. */
  async function disturb(primary: Site): Promise<void> {
    const { cluster } = primary;
    await splitShard(primary, [
      ...accounts,
      'bull:jobs:id',
      'bull:jobs:wait',
      'bull:jobs:completed',
    ]);
    for (const node of chooseSize({ small: [2], full: [2, 3] })) {
      await moveLeader(primary, node - 1, node);
      await cluster.kill(node);
      await leaderOf(cluster, node - 1);
      cluster.startNode(node);
      await cluster.waitUntilReady(waitMs);
    }
  }

  async function loseAndPromote(primary: Site): Promise<void> {
    const [points, standby] = await Promise.all([
      sites.takePoints(primary),
      sites.startEmptyNodes('standby', { nodes: 1, redis: true }),
    ]);
    const agent = follow(sites, standby, 5);
    const [workers, producer] = [startBullMq(primary, 'work'), startBullMq(primary, 'produce')];
    let [turn, isLost] = [0, false];
    const transfer = async (): Promise<void> => {
      producer.writeLine(String(++turn));
      const then = [-turn, turn].map((delta, n) => ({
        increment: { key: bytes(accounts[(turn + 5 * n) % accounts.length] ?? ''), delta },
      }));
      await primary.client.txn({ then }).catch((error: unknown) => {
        if (!isLost) throw error;
      });
    };
    await withLoad({ perSecond: 5 }, transfer, async () => {
      await waitUntilApplied(standby, agent, await sites.waitForFreshPoint(points));
      await disturb(primary);
      workers.kill();
      await agent.waitFor('the workers have stopped', () => workers.hasExited);
      for (let n = 1; n <= backlog; n++) producer.writeLine(String(1e6 + n));
      await producer.waitForLine(`acknowledged ${1e6 + backlog}`, waitMs);
      await sites.waitForFreshPoint(points);
      isLost = true;
      await Promise.all(primary.cluster.ids.map((id) => primary.cluster.kill(id)));
      primary.client.close();
    });
    producer.kill();
    // A point whose cut was complete may still be stored, which `promote` would take for a live source.
    await points.stop('SIGKILL');

    const promote = argv`standby promote ${sites.location} --timeout 45s`;
    const { point } = (await standby.quorate.json(promote)) as { readonly point: number };
    expect(point).to.equal(await sites.findNewestPoint());
    expect(agent.output).not.to.match(/differ|do not match/);
    await expectEqualToRestore(standby, point);
    await expectJobsToFinish(standby);
  }

  async function expectEqualToRestore(standby: Site, point: number): Promise<void> {
    const restored = await sites.startEmptyNodes('restored', { nodes: 1, redis: true });
    const restore = argv`backup restore ${sites.location} --point ${point} --shards 1 --replicas 1`;
    await restored.quorate.expect([...restore, '--timeout', '45s'], 0, /cluster 'restored' has/);
    const promoted = await dumpKeys(standby);
    expect(promoted.size).to.be.above(backlog);
    expect(promoted).to.eql(await dumpKeys(restored));
    const [balances] = (await askRedis(standby, [`MGET ${accounts.join(' ')}`])) as [string[]];
    expect(balances.some((balance) => Number(balance) !== 0)).to.equal(true);
    expect(sumBy(balances, Number)).to.equal(0);
  }

  async function expectJobsToFinish(standby: Site): Promise<void> {
    const [jobs, waiting] = await askRedis(standby, ['GET bull:jobs:id', 'LLEN bull:jobs:wait']);
    expect(waiting).to.be.at.least(backlog);
    startBullMq(standby, 'work');
    // BullMQ takes up to a minute to retry a job that was running at the point.
    await standby.cluster.waitFor(`${String(jobs)} jobs are complete`, 2 * waitMs, async () => {
      const [completed] = await askRedis(standby, ['ZCARD bull:jobs:completed']);
      return completed === Number(jobs);
    });
  }

  it('equals a restore of the reported point, and BullMQ finishes its jobs, with a directory', async () => {
    await loseAndPromote(await sites.startPrimary({ shards: 2, redis: true }));
  });

  itAtFullSize('does the same with a bucket of SeaweedFS', async function () {
    if (!isInstalled('weed')) this.skip();
    const primary = await sites.startPrimary({ shards: 2, redis: true });
    await s3.start('weed', primary);
    sites.location = 's3://bucket/prod';
    await loseAndPromote(primary);
  });
});
