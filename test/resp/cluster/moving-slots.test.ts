import { expect } from 'chai';
import { toEmptyStepArgs, type SlotStepKind } from '../../../src/shard/migration/migration-step.js';
import { slotOf } from '../../../src/slots/slot.js';
import type { RedisClient, RedisValue } from '../../support/redis-client.js';
import { ShardRedis } from '../support/shard-redis.js';

describe('a Redis client whose slot moves to another shard', () => {
  let redis: ShardRedis;
  let client: RedisClient;
  beforeEach(async () => {
    redis = await ShardRedis.open();
    client = redis.client();
  });
  afterEach(() => redis.close());

  async function step(kind: SlotStepKind): Promise<void> {
    const slots = toEmptyStepArgs([slotOf(Buffer.from('k'))]);
    await Promise.all([
      redis.served.shard.proposeMigrationStep({ kind, id: 1, peer: 2, slots }),
      redis.served.settle(),
    ]);
  }

  it('waits up to 1.5 s for the handover, and is then told to retry', async () => {
    const { served } = redis;
    await client.ask('SET k old');
    await step('exportBegin');
    await step('freeze');
    // This count includes the shared deadline timer.
    const timers = served.clock.timersSet;
    const clients = ['GET k', 'SET k new', 'APPEND k x', 'STRLEN k'].map((command) => {
      const replies: RedisValue[] = [];
      void redis
        .client()
        .ask(command)
        .then((reply) => replies.push(reply));
      return replies;
    });
    const waiting = timers + clients.length;
    await served.until('commands that wait', () => served.clock.timersSet >= waiting);
    for (let ms = 0; ms < 1400; ms += 100) await served.pass(100);
    expect(clients).to.deep.equal([[], [], [], []]);
    for (let ms = 0; ms < 200; ms += 20) await served.pass(20);
    await served.until('the replies', () => clients.every(({ length }) => length > 0));
    for (const [reply] of clients) expect(String(reply)).to.match(/^-TRYAGAIN /);
    await step('thaw');
    expect(await client.ask('GET k')).to.equal('old');
  });
});
