/** Release 0.4.0 damages collections that have an element above 1 MiB, and today's program repairs them. */
import { expect } from 'chai';
import { buildCommit } from '../../jepsen/build-commit.js';
import { slotOf } from '../../src/slots/slot.js';
import { defaultServerEntryPoint } from '../../src/testing/local-cluster.js';
import { startLoadForEach } from '../processes/support/background-load.js';
import { bytes, startCluster, type RunningCluster } from '../processes/support/fixture.js';
import { migrate, migrationTo } from '../processes/support/migrating.js';
import { QuorateCommand } from '../processes/support/quorate-command.js';
import { RedisClient, type RedisValue } from '../support/redis-client.js';

const large = 'x'.repeat(2 ** 20 + 1000);
const range = (first: number, last: number): number[] =>
  Array.from({ length: last - first + 1 }, (_, n) => first + n);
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

  const connect = (node = 1): RedisClient =>
    new RedisClient(Number(running.cluster.node(node).redisPlainAddress?.split(':').at(-1)));

  async function send(commands: readonly string[], node?: number): Promise<readonly RedisValue[]> {
    const redis = connect(node);
    const replies = await redis.askAll(commands);
    redis.close();
    return replies;
  }

  /** Executes commands in a transaction across slots, which is the path with the fault. */
  async function sendInRound(commands: readonly string[], database = 0): Promise<void> {
    // A numbered database has one slot, so its key is named from database 0, with its prefix.
    const named = commands.map((each) =>
      each.replace(' ', database > 0 ? ` {redis.db${database}}` : ' '),
    );
    const replies = await send(['MULTI', 'INCR other', ...named, 'EXEC']);
    expect(replies.at(-1), String(replies.at(-1))).to.have.length(commands.length + 1);
  }

  /** Adds the entries 1 to `length`, of which the last but one is large, and trims the stream. */
  async function damageStream(key: string, length: number, kept: number): Promise<void> {
    await sendInRound(
      range(1, length).map((n) => `XADD ${key} ${n} f ${n === length - 1 ? large : 'v'}`),
    );
    await sendInRound([`XTRIM ${key} MAXLEN ${kept}`]);
  }

  async function damageSortedSet(key: string, database = 0): Promise<void> {
    await sendInRound([`ZADD ${key} 1 a 2 b 3 c 4 d 9 ${large}`], database);
    await sendInRound([`ZREM ${key} ${large}`], database);
  }

  async function upgradeNode(node: number): Promise<void> {
    const { cluster } = running;
    cluster.program = defaultServerEntryPoint;
    await cluster.terminate(node);
    cluster.startNode(node);
    await cluster.waitUntilReady(120_000);
  }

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

  before(async function () {
    // The first run installs the release's packages and compiles it.
    this.timeout(900_000);
    const released = buildCommit('5fa14337');
    if (typeof released === 'string') {
      console.log(`      skipped: ${released}`);
      this.skip();
    }
    const options = { shards: 3, redis: true, hasDefaultTimers: true, startMsMax: 180_000 };
    running = await startCluster({ ...options, program: released.server });
    cli = new QuorateCommand(running.cluster.endpoints);
    for (const key of ['events', 'appended']) await damageStream(key, 6, 3);
    // Too many entries remain for a rewrite, so most stay on disk as garbage.
    await damageStream('unswept', 4200, 2100);
    // This stream is rewritten without entries, which leaves nothing to find.
    await damageStream('rewritten', 1500, 3);
    for (const key of ['scores', 'widened', 'popped', '\xff\x00\xfe']) await damageSortedSet(key);
    await damageSortedSet('scores', 2);
    await send(['XGROUP CREATE appended g 0', 'XADD appended 7 f v', 'XADD appended 8 f v']);
    await send(['XREADGROUP GROUP g c STREAMS appended >', 'ZADD widened 3.5 e', 'ZPOPMIN popped']);
    const damaged = await send([
      'XLEN events',
      'XRANGE events - +',
      'XLEN rewritten',
      'ZRANGE scores 0 -1',
    ]);
    expect(damaged).to.deep.equal([3, [], 0, ['a']]);
  });

  after(() => running.stop());

  it('are not checked while a node runs that release', async () => {
    await upgradeNode(1);
    const { err } = await cli.expect(
      'cluster check --deep --repair',
      1,
      /needs release 0\.5\.0 or later on every node: first upgrade node 2, node 3/,
    );
    expect(err.trim().split('\n')).to.have.length(1);
  });

  it('refuse writes after the rolling upgrade, which log their keys', async () => {
    const { cluster } = running;
    for (const node of [2, 3]) await upgradeNode(node);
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

  it('are found and repaired at cluster level 6, while clients write and a slot migrates', async () => {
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
