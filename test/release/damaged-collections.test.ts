/** Today's program repairs the recorded collections that release 0.4.0 has damaged (collection-damage.ts). */
import { expect } from 'chai';
import { slotOf } from '../../src/slots/slot.js';
import { startLoadForEach } from '../processes/support/background-load.js';
import { bytes, type RunningCluster } from '../processes/support/fixture.js';
import { migrate, migrationTo } from '../processes/support/migrating.js';
import { QuorateCommand } from '../processes/support/quorate-command.js';
import type { RedisClient, RedisValue } from '../support/redis-client.js';
import { connectTo, range, sendTo } from './collection-damage.js';
import { prepareRecordedCluster, startNodes } from './recorded-clusters.js';

const listIds = (entries: RedisValue): string =>
  [entries]
    .flat()
    .map((entry) => [entry].flat()[0])
    .join(' ');

interface Report {
  readonly ok: boolean;
  readonly findings: readonly Record<string, unknown>[];
}

describe('collections that release 0.4.0 has damaged', function () {
  this.timeout(600_000);
  let running: RunningCluster;
  let cli: QuorateCommand;

  const connect = (node: number): RedisClient => connectTo(running.cluster, node);
  const send = (commands: readonly string[], node?: number): Promise<readonly RedisValue[]> =>
    sendTo(running.cluster, commands, node);

  const summarize = ({ findings }: Report): string[] =>
    findings.map(({ database, key, key_base64: encoded, state, lost, hidden }) =>
      [database, key ?? encoded, state, lost, hidden].map(String).join(' '),
    );
  const expectedFindings = (state: string): string[] => [
    `0 appended ${state} 3 0`,
    `0 events ${state} 3 0`,
    `0 scores ${state} 0 3`,
    `0 unswept ${state} 2100 0`,
    `0 widened ${state} 0 1`,
    `2 scores ${state} 0 3`,
    `0 /wD+ ${state} 0 3`,
  ];

  before(async () => {
    running = await prepareRecordedCluster('0.4.0', 'damaged-collections');
    await startNodes(running.cluster);
    cli = new QuorateCommand(running.cluster.endpoints);
  });

  after(() => running.stop());

  it('refuse writes after the upgrade, which log their keys', async () => {
    const { cluster } = running;
    for (const node of cluster.ids) {
      const replies = await send(
        ['SET a 1', 'XTRIM appended MAXLEN 2', 'ZPOPMIN scores', 'GET a'],
        node,
      );
      expect(replies.join('\n')).to.match(
        /^OK\n-ERR the key "appended" is damaged.*\n-ERR the key "scores" is damaged.*\n1$/,
      );
    }
    const logs = cluster.ids.map((node) => cluster.logTail(node, 200)).join('\n');
    expect(logs).to.match(/"key":"appended".*a collection is damaged/);
  });

  it('are found and repaired while clients write and a slot migrates', async () => {
    const { client } = running;
    const [writer, bystander] = [connect(2), connect(3)];
    for (const first of [0, 10_000, 20_000])
      await send([
        `ZADD busy ${range(first, first + 9999)
          .map((n) => `${n} m${n}`)
          .join(' ')}`,
      ]);
    const clients = [
      {
        redis: writer,
        listCommands: (n: number) => [
          `ZADD busy ${30_000 + n} n${n}`,
          'ZPOPMIN busy',
          `XADD log MAXLEN 5 * f ${n}`,
        ],
      },
      { redis: bystander, listCommands: (n: number) => [`SET small ${n}`] },
    ];
    const load = startLoadForEach(clients, 100, async ({ redis, listCommands }, turn) => {
      for (const reply of await redis.askAll(listCommands(turn)))
        expect(String(reply)).to.not.match(/^-[A-Z]/);
    });
    try {
      await load.waitForSteps();
      const slot = slotOf(bytes('busy'));
      const { shards, slots } = await client.topology();
      const source = slots.find(({ first, last }) => first <= slot && slot <= last)?.shardId ?? 0;
      const target = shards.find(({ shardId }) => shardId !== source)?.shardId ?? 0;
      const id = await migrate(client, {
        source,
        target,
        first: slot,
        last: slot,
        bytesPerSecond: 400_000,
      });
      const found = await cli.expect('cluster check --deep -o json', 3, /"ok": ?false/);
      expect(summarize(JSON.parse(found.out) as Report)).to.deep.equal(
        expectedFindings('repairable'),
      );
      const { out } = await cli.expect(
        'cluster check --deep --repair',
        0,
        /ok: \d+ large collections checked, 0 damaged, 7 repaired/,
      );
      expect(out).to.match(/stream "events" was repaired: .*; entries LOST: 3\n/);
      expect(out).to.match(
        /zset "scores" in database 2 was repaired: its score bounds hide 3 of its 4 members\n/,
      );
      await migrationTo(running, id, 'ends', ({ endedMs }) => endedMs > 0);
      await cli.expect('cluster check --deep', 0, /ok: 11 large collections checked, 0 damaged\n$/);
      await load.waitForSteps();
      await load.stop();
    } finally {
      load.abort();
      for (const redis of [writer, bystander]) redis.close();
    }
  });

  it('have their hidden members back, and no discarded entry', async () => {
    const members = await send(
      ['scores', 'widened', 'popped', '\xff\x00\xfe'].map((key) => `ZRANGE ${key} 0 -1`),
    );
    expect(members.map(String)).to.deep.equal(['a,b,c,d', 'a,b,c,e,d', 'b,c,d', 'a,b,c,d']);
    expect(await send(['SELECT 2', 'ZPOPMAX scores'])).to.deep.equal(['OK', ['d', '4']]);
    expect(
      await send(['XLEN events', 'XLEN unswept', 'XLEN appended', 'XACK appended g 7']),
    ).to.deep.equal([0, 0, 2, 1]);
    await send(['XADD unswept 5000 f v', 'XTRIM appended MAXLEN 1']);
    expect((await send(['XRANGE unswept - +', 'XRANGE appended - +'])).map(listIds)).to.deep.equal([
      '5000-0',
      '8-0',
    ]);
  });
});
