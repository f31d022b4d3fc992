/**
 * The end of the differential test, which takes one state through every way out of a cluster.
 *
 * Invariant: each copy equals the source in everything that commands can show. The only exception
 * is a loss that docs/develop/redis-export.md states, and that `toFileContents` applies to the source.
 */
import { dirname, join } from 'node:path';
import { messageOf } from '../../../src/runtime/errors.js';
import { parsePort } from '../../../src/testing/ports.js';
import { follow, waitUntilApplied } from '../../processes/standby/standby-sites.js';
import type { Fixture } from '../../processes/support/fixture.js';
import { argv, QuorateCommand } from '../../processes/support/quorate-command.js';
import { RecoverySites, type Site } from '../../processes/support/recovery-sites.js';
import { RealRedis } from '../support/real-redis.js';
import { Connection } from './connection.js';
import {
  databases,
  listDifferences,
  listKeys,
  readContents,
  sendChecked,
  type Contents,
} from './contents.js';
import { expectVariety, writeHalf, type FinalState } from './final-state.js';

/** A way out reports at most this many keys that differ. */
const reportedKeysMax = 5;
const patience = ['--timeout', '45s'];

/**
 * Expects an empty cluster that allows FLUSHDB, and leaves the state in it. Returns a description of each
 * way out whose copy differs.
 */
export async function checkWaysOut(
  source: Fixture,
  redisProgram: string,
  state: FinalState,
): Promise<readonly string[]> {
  const waysOut = new WaysOut(source, redisProgram);
  try {
    return await waysOut.check(state);
  } finally {
    await waysOut.stop();
  }
}

/** An RDB file has the streams of Redis 7.0, so a later server takes `active-time` from `seen-time`. */
function toFileContents(contents: Contents): Contents {
  const converted = new Map(contents);
  for (const [name, value] of contents) {
    const groups = value.groups?.map(({ fields, consumers }) => ({
      fields,
      consumers: consumers.map((each) => ({ ...each, 'active-time': each['seen-time'] ?? null })),
    }));
    if (groups !== undefined) converted.set(name, { ...value, groups });
  }
  return converted;
}

class WaysOut {
  private readonly sites = new RecoverySites();
  private readonly source: Site;
  private readonly redisProgram: string;
  private readonly failures: string[] = [];
  private expected: Contents = new Map();

  constructor(source: Fixture, redisProgram: string) {
    this.source = { ...source, quorate: new QuorateCommand(source.cluster.endpoints) };
    this.redisProgram = redisProgram;
  }

  async check(state: FinalState): Promise<readonly string[]> {
    const { sites, source } = this;
    const { standby, point } = await this.writeStateWhileFollowed(state);
    const backups = join(sites.directory, 'full backups');
    await run(source, argv`backup create ${backups}`);

    await this.checkCluster('a promoted standby', standby);
    await this.checkRestore('backup', argv`${backups}`);

    // The promoted standby is an ordinary cluster, so it serves as the target of the loads.
    const file = join(sites.directory, 'dump.jsonl');
    for (const dump of [argv`kv dump`, argv`kv dump --scan`])
      await this.checkLoad(`${dump.join(' ')} and kv load`, standby, async () => {
        await run(source, argv`${dump} ${file}`);
        await run(standby, argv`kv load ${file}`);
      });
    await this.checkLoad('DUMP and RESTORE', standby, () =>
      withConnection(standby, (target) => this.copyByDump(target)),
    );
    await this.checkExport('redis export', []);
    if (state.size !== 'full') return this.failures;

    // These ways only combine readers and writers that the ones above have used.
    await this.checkRestore('point', argv`${sites.location} --point ${point}`);
    await this.checkLoad('backup cat and kv load', standby, async () => {
      const lines = await run(source, argv`backup cat ${backups}`, []);
      await standby.quorate.expect(argv`kv load ${patience}`, 0, /records loaded/, lines);
    });
    await this.checkRedis('DUMP and RESTORE on Redis', this.expected, (target) =>
      this.copyByDump(target),
    );
    await this.checkExport('redis export --scan', ['--scan']);
    await this.checkExport('redis export of a backup', argv`--from ${backups}`);
    await this.checkExport(
      'redis export of a point',
      argv`--from ${sites.location} --point ${point}`,
    );
    return this.failures;
  }

  stop(): Promise<void> {
    return this.sites.stop();
  }

  /** Writes the state while points are stored. Returns a point and a promoted standby that have all of it. */
  private async writeStateWhileFollowed(
    state: FinalState,
  ): Promise<{ readonly standby: Site; readonly point: number }> {
    const { sites, source } = this;
    await withConnection(source, (connection) => writeHalf(connection, 'first', state));
    const backupRun = await sites.takePoints(source);
    const standby = await this.startEmptyNode('standby');
    const agent = follow(sites, standby, 1);
    await waitUntilApplied(standby, agent, 1);

    await withConnection(source, (connection) => writeHalf(connection, 'second', state));
    const point = await sites.waitForFreshPoint(backupRun);
    await waitUntilApplied(standby, agent, point);
    await agent.stop();
    await run(standby, argv`standby promote ${sites.location} --force`);

    // A later point has one more key, which shows if a command takes that point instead.
    await send(source, 'SET later 1');
    await sites.waitForFreshPoint(backupRun);
    await backupRun.stop();
    await send(source, 'DEL later');

    this.expected = await withConnection(source, readContents);
    expectVariety(this.expected, state.size);
    return { standby, point };
  }

  private startEmptyNode(clusterId: string): Promise<Site> {
    const flags = { 'redis-flush': 'true' };
    return this.sites.startEmptyNodes(clusterId, { nodes: 1, redis: true, flags });
  }

  private async checkRestore(what: string, selection: readonly string[]): Promise<void> {
    const target = await this.startEmptyNode(`restored-${what}`);
    await this.checkCluster(`a restored ${what}`, target, async () => {
      await run(target, argv`backup restore ${selection} --shards 2 --replicas 1`);
    });
    await target.cluster.stop();
  }

  private checkLoad(way: string, target: Site, load: () => Promise<void>): Promise<void> {
    return this.checkCluster(way, target, async () => {
      await send(target, 'FLUSHALL');
      await load();
    });
  }

  private checkCluster(way: string, target: Site, fill?: () => Promise<void>): Promise<void> {
    return this.compare(way, this.expected, async () => {
      await fill?.();
      return withConnection(target, readContents);
    });
  }

  private checkExport(way: string, options: readonly string[]): Promise<void> {
    return this.checkRedis(way, toFileContents(this.expected), async (target, directory) => {
      await run(this.source, argv`redis export ${join(directory, 'dump.rdb')} ${options}`);
      await sendChecked(target, [['DEBUG', 'RELOAD', 'NOSAVE']]);
    });
  }

  /** Each call starts its own server, so that nothing of an earlier copy remains. */
  private checkRedis(
    way: string,
    expected: Contents,
    fill: (target: Connection, directory: string) => Promise<void>,
  ): Promise<void> {
    return this.compare(way, expected, async () => {
      const flags = ['--enable-debug-command', 'yes', '--sanitize-dump-payload', 'yes'];
      const redis = await RealRedis.start(flags, this.redisProgram);
      const target = new Connection(redis.path);
      try {
        await fill(target, dirname(redis.path));
        return await readContents(target);
      } finally {
        target.close();
        redis.close();
      }
    });
  }

  /** Copies every key as migration tools do, with its expiry beside its payload. */
  private copyByDump(target: Connection): Promise<void> {
    return withConnection(this.source, async (source) => {
      for (const database of databases) {
        const keys = await listKeys(source, database);
        const reads = keys.flatMap((key) => [
          ['PEXPIRETIME', key],
          ['DUMP', key],
        ]);
        const texts = (await sendChecked(source, reads)).map(({ text }) => text ?? '');
        const restores = keys.map((key, at) => {
          const [expiry = '', payload = ''] = texts.slice(2 * at, 2 * at + 2);
          return ['RESTORE', key, expiry === '-1' ? '0' : expiry, payload, 'ABSTTL'];
        });
        await sendChecked(target, [['SELECT', database], ...restores]);
      }
    });
  }

  /** Records the differences of a copy, or why it could not be made, so that one run reports every way out. */
  private async compare(
    way: string,
    expected: Contents,
    makeCopy: () => Promise<Contents>,
  ): Promise<void> {
    try {
      const lines = listDifferences(await makeCopy(), expected);
      const title = `${way}: ${lines.length} of ${expected.size} keys differ`;
      if (lines.length > 0)
        this.failures.push([title, ...lines.slice(0, reportedKeysMax)].join('\n  '));
    } catch (error) {
      this.failures.push(`${way}: ${messageOf(error)}`);
    }
  }
}

/** Runs a command that must succeed, and returns its standard output. */
async function run({ quorate }: Site, args: readonly string[], flags = patience): Promise<string> {
  const { code, out, err } = await quorate.run([...args, ...flags]);
  if (code !== 0) throw new Error(`quorate ${args.join(' ')} exited with ${code}: ${err}`);
  return out;
}

async function send(site: Site, line: string): Promise<void> {
  await withConnection(site, (connection) => sendChecked(connection, [line.split(' ')]));
}

/** Opens a connection for each use, because an idle one would reach its time limit. */
async function withConnection<T>(
  { cluster }: Site,
  use: (connection: Connection) => Promise<T>,
): Promise<T> {
  const connection = new Connection(parsePort(cluster.node(1).redisPlainAddress ?? ''));
  try {
    return await use(connection);
  } finally {
    connection.close();
  }
}
