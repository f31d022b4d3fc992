import { expect } from 'chai';
import type { RedisClient, RedisValue } from '../../support/redis-client.js';
import { ShardRedis } from '../support/shard-redis.js';

const delivery = (key: string, ...ms: readonly number[]): RedisValue => [
  [key, ms.map((each) => [`${each}-0`, ['f', 'v']])],
];

describe('a Redis client blocked in XREAD or XREADGROUP', () => {
  let redis: ShardRedis;
  let other: RedisClient;
  beforeEach(async () => {
    redis = await ShardRedis.open();
    other = redis.client();
    await other.askAll(['XADD s 1 f v', 'XGROUP CREATE s g $']);
  });
  afterEach(() => redis.close());

  /** Connects a client and waits until the leader has started the timeout of its last command. */
  async function block(
    ...commands: readonly string[]
  ): Promise<{ client: RedisClient; reply: Promise<RedisValue> }> {
    const { served } = redis;
    const client = redis.client();
    await client.askAll(['XLEN s', ...commands.slice(0, -1)]);
    const timers = served.clock.timersSet;
    const reply = client.ask(commands.at(-1) ?? '');
    await served.until('a client that waits', () => served.clock.timersSet > timers);
    return { client, reply };
  }
  const consume = (name: string): ReturnType<typeof block> =>
    block(`XREADGROUP GROUP g ${name} COUNT 1 BLOCK 0 STREAMS s >`);

  it('is woken with all other readers, while the consumers of a group are served in order', async () => {
    const clients = [
      await consume('ann'),
      await block('XREAD BLOCK 0 STREAMS {s}none s $ $'),
      await consume('bob'),
      await block('XREAD BLOCK 0 STREAMS s 2'),
      await consume('cy'),
    ];
    await other.askAll(['MULTI', 'XADD s 2 f v', 'XADD s 3 f v', 'EXEC', 'XADD s 4 f v']);
    expect(await Promise.all(clients.map(({ reply }) => reply))).to.deep.equal(
      [[2], [2, 3], [3], [3], [4]].map((ms) => delivery('s', ...ms)),
    );
  });

  it('D132: gets an entry that was added while its command was being resent', async () => {
    const { reply } = await block('XREAD BLOCK 0 STREAMS s $');
    const { served } = redis;
    // The wait at the leader ends, and the resent command is held up until the entry is there.
    served.group.readsAtOnce = false;
    await served.pass(5000);
    await served.until('the resend', () => served.group.waitingReads.length > 0);
    await other.ask('XADD s 2 f v');
    served.group.readsAtOnce = true;
    served.group.releaseReads();
    expect(await reply).to.deep.equal(delivery('s', 2));
  });

  it('waits for the stream of its own database, which a script may write', async () => {
    const { reply } = await block('SELECT 1', 'XREAD BLOCK 0 STREAMS s $');
    await other.askAll([
      'XADD s 2 f v',
      'SELECT 1',
      "EVAL return(redis.call('xadd','s',1,'f','v')) 0",
    ]);
    expect(await reply).to.deep.equal(delivery('s', 1));
  });

  it('gets nil after its timeout, and at once in a transaction', async () => {
    const { reply } = await block('XREAD BLOCK 700 STREAMS s $');
    await redis.served.pass(700);
    expect(await reply).to.equal(null);
    const replies = await other.askAll([
      'MULTI',
      'XREADGROUP GROUP g c BLOCK 0 STREAMS s >',
      'EXEC',
    ]);
    expect(replies.at(-1)).to.deep.equal([null]);
  });

  it('waits with + only while the stream is empty', async () => {
    expect(await other.ask('XREAD BLOCK 0 STREAMS s +')).to.deep.equal(delivery('s', 1));
    const { reply } = await block('XDEL s 1', 'XREAD BLOCK 0 STREAMS s +');
    await other.ask('XADD s 2 f v');
    expect(await reply).to.deep.equal(delivery('s', 2));
  });

  it('is listed as a consumer after its timeout', async () => {
    const { reply } = await block('XREADGROUP GROUP g ann BLOCK 700 STREAMS s >');
    await redis.served.pass(700);
    expect(await reply).to.equal(null);
    expect(String(await other.ask('XINFO CONSUMERS s g'))).to.match(/^name,ann,.*,inactive,-1$/);
  });

  it('D66: claims nothing after it disconnects', async () => {
    (await consume('ann')).client.close();
    await redis.served.until('its end', () => redis.listener.connections === 1);
    const replies = await other.askAll(['XADD s 2 f v', 'XPENDING s g', 'XINFO CONSUMERS s g']);
    expect(replies).to.deep.equal(['2-0', [0, null, null, null], []]);
  });

  for (const [command, error] of [
    ['DEL s', /^-NOGROUP /],
    ['SET s text', /^-WRONGTYPE /],
    ['PEXPIRE s 100', /^-NOGROUP /],
    ['XGROUP DESTROY s g', /^-NOGROUP /],
  ] as const)
    it(`gets an error as a consumer after ${command}, and keeps waiting as a reader`, async () => {
      const [consumer, reader] = [await consume('ann'), await block('XREAD BLOCK 0 STREAMS s $')];
      await redis.served.pass(10);
      await other.ask(command);
      await redis.served.pass(2000);
      expect(await consumer.reply).to.match(error);
      await other.askAll(['DEL s', 'XADD s 2 f v']);
      expect(await reader.reply).to.deep.equal(delivery('s', 2));
    });
});
