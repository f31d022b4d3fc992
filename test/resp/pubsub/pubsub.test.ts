import { expect } from 'chai';
import { PubSubBroker } from '../../../src/resp/pubsub/broker.js';
import { RespListener } from '../../../src/resp/connection/resp-listener.js';
import { RedisClient } from '../../support/redis-client.js';
import { createTestContext } from '../support/command-context.js';

const limits = {
  argumentBytesMax: 1_000_000,
  commandBytesMax: 2_000_000,
  argumentsMax: 100,
  keysInFlightMax: 16,
  unreadBytesMax: 200_000,
};

async function listenerWith(messages: PubSubBroker): Promise<RespListener> {
  return RespListener.open({
    address: { host: '127.0.0.1', port: 0 },
    limits,
    context: createTestContext({ broker: messages }),
  });
}

describe('Redis pub/sub', () => {
  let listener: RespListener;
  let clients: RedisClient[];
  const client = (): RedisClient => {
    const one = new RedisClient(listener.port);
    clients.push(one);
    return one;
  };

  beforeEach(async () => {
    clients = [];
    listener = await listenerWith(new PubSubBroker(() => undefined));
  });

  afterEach(async () => {
    for (const each of clients) each.close();
    await listener.close();
  });

  it('delivers a message to subscribers of its channel or of a matching pattern', async () => {
    const [one, other, speaker] = [client(), client(), client()];
    const confirmed = [one.ask('SUBSCRIBE news sport'), one.reply()];
    expect(await Promise.all(confirmed)).to.deep.equal([
      ['subscribe', 'news', 1],
      ['subscribe', 'sport', 2],
    ]);
    expect(await other.ask('PSUBSCRIBE n?ws')).to.deep.equal(['psubscribe', 'n?ws', 1]);
    const heard = [one.reply(), other.reply()];
    expect(await speaker.ask('PUBLISH news hello')).to.equal(2);
    expect(await Promise.all(heard)).to.deep.equal([
      ['message', 'news', 'hello'],
      ['pmessage', 'n?ws', 'news', 'hello'],
    ]);
    expect(await speaker.ask('PUBLISH other hello')).to.equal(0);
    expect(await speaker.ask('PUBSUB CHANNELS')).to.have.members(['news', 'sport']);
    expect(await speaker.ask('PUBSUB CHANNELS s*')).to.deep.equal(['sport']);
    expect(await speaker.ask('PUBSUB NUMSUB news x')).to.deep.equal(['news', 1, 'x', 0]);
    expect(await speaker.ask('PUBSUB NUMPAT')).to.equal(1);
  });

  it("rejects a pattern over 4 KiB, and subscribes to none of the command's other patterns", async () => {
    const subscriber = client();
    const refusal = await subscriber.ask(`PSUBSCRIBE a* ${'b'.repeat(4097)}`);
    expect(refusal).to.equal('-ERR pattern is over the limit of 4096 bytes');
    expect(await subscriber.ask('PUBSUB NUMPAT')).to.equal(0);
  });

  it('delivers SPUBLISH messages only to SSUBSCRIBE subscribers', async () => {
    const [one, other, speaker] = [client(), client(), client()];
    expect(await one.ask('SSUBSCRIBE news')).to.deep.equal(['ssubscribe', 'news', 1]);
    await other.ask('SUBSCRIBE news');
    const heard = one.reply();
    expect(await speaker.ask('SPUBLISH news hello')).to.equal(1);
    expect(await heard).to.deep.equal(['smessage', 'news', 'hello']);
    expect(await speaker.ask('PUBSUB SHARDCHANNELS')).to.deep.equal(['news']);
  });

  it('ends subscriptions on UNSUBSCRIBE, RESET and disconnect', async () => {
    const [one, other, speaker] = [client(), client(), client()];
    await one.ask('SUBSCRIBE a');
    expect(await one.ask('UNSUBSCRIBE')).to.deep.equal(['unsubscribe', 'a', 0]);
    expect(await one.ask('UNSUBSCRIBE')).to.deep.equal(['unsubscribe', null, 0]);
    await one.ask('SUBSCRIBE a');
    expect(await one.ask('RESET')).to.equal('RESET');
    await other.ask('SUBSCRIBE a');
    expect(await speaker.ask('PUBLISH a x')).to.equal(1);
    other.close();
    while (String(await speaker.ask('PUBSUB NUMSUB a')) !== 'a,0') await new Promise(setImmediate);
    expect(await speaker.ask('PUBLISH a x')).to.equal(0);
  });

  it('restricts the commands of a RESP2 subscriber, but not of a RESP3 subscriber', async () => {
    const [old, modern] = [client(), client()];
    await old.ask('SUBSCRIBE a');
    expect(await old.ask('ECHO x')).to.match(/^-ERR Can't execute 'echo': only \(P\|S\)SUBSCRIBE/);
    expect(await old.ask('PING')).to.deep.equal(['pong', '']);
    await modern.ask('HELLO 3');
    expect(await modern.ask('SUBSCRIBE a')).to.deep.equal(['subscribe', 'a', 1]);
    expect(await modern.ask('ECHO x')).to.equal('x');
    expect(await modern.askAll(['MULTI', 'SUBSCRIBE b'])).to.deep.equal([
      'OK',
      '-ERR Command not allowed inside a transaction',
    ]);
  });

  it('disconnects a subscriber that does not read its messages', async () => {
    const [deaf, speaker] = [client(), client()];
    await deaf.ask('SUBSCRIBE a');
    deaf.socket.pause();
    const text = 'x'.repeat(100_000);
    for (let sent = 0; (await speaker.ask(`PUBLISH a ${text}`)) !== 0; sent++)
      expect(sent, 'messages that nobody reads').to.be.lessThan(1000);
  });
});
