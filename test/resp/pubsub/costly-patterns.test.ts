import { expect } from 'chai';
import { MiB } from '../../../src/runtime/bytes.js';
import { PubSubBroker } from '../../../src/resp/pubsub/broker.js';
import { ShardRedis } from '../support/shard-redis.js';

describe('a message with a very long channel name', () => {
  it('reaches simple patterns, and drops only the subscriber whose pattern would stall the node', () => {
    const broker = new PubSubBroker(() => undefined);
    const events: string[] = [];
    const patterns = { costly: `*${'a'.repeat(4000)}b`, prefix: 'aa*', other: 'b*' };
    for (const [name, pattern] of Object.entries(patterns))
      broker.subscribe('pattern', Buffer.from(pattern), {
        version: 2,
        defaultDatabase: 0,
        login: { mayRead: () => true },
        pushMessage: () => events.push(`${name} receives`),
        onPatternTooCostly: () => events.push(`${name} is dropped`),
      });
    const message = { channel: Buffer.alloc(MiB, 'a'), payload: Buffer.of(), isSharded: false };
    expect([broker.countReceivers(message), broker.publish(message)]).to.deep.equal([1, 1]);
    expect(events).to.deep.equal(['costly is dropped', 'prefix receives']);
  });
});

describe('a pipeline of messages whose pattern matching is costly', () => {
  it('yields to the event loop, and keeps its order', async () => {
    const events: string[] = [];
    const broker = new PubSubBroker(({ payload }) => {
      if (events.push(payload.toString()) === 1) setImmediate(() => events.push('next tick'));
    });
    const redis = await ShardRedis.open({ broker });
    try {
      await redis
        .client()
        .askAll(Array.from({ length: 20 }, (_, n) => `PSUBSCRIBE *${'a'.repeat(2000)}${n}`));
      const payloads = ['1', '2', '3', '4', '5', '6'];
      await redis.client().askAll(payloads.map((each) => `PUBLISH ${'a'.repeat(2100)} ${each}`));
      expect(events.filter((each) => each !== 'next tick')).to.deep.equal(payloads);
      expect(events.indexOf('next tick')).to.be.within(1, 3);
    } finally {
      await redis.close();
    }
  });
});

describe('a keyspace notification that a subscriber may not read', () => {
  it('D942: counts as lost if the node lacks the current permissions', () => {
    const broker = new PubSubBroker(() => undefined);
    const events: string[] = [];
    for (const name of ['denied', 'unknown'])
      broker.subscribe('pattern', Buffer.from('*'), {
        version: 2,
        defaultDatabase: 0,
        login: { mayRead: () => false, arePermissionsUnknown: name === 'unknown' },
        pushMessage: () => events.push(`${name} receives`),
        onMessagesLost: () => events.push(`${name} is dropped`),
      });
    const channel = Buffer.from('__keyspace@0__:a');
    broker.publish({ channel, payload: Buffer.from('set'), isSharded: false });
    expect(events).to.deep.equal(['unknown is dropped']);
  });
});
