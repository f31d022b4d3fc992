import { once } from 'node:events';
import { expect } from 'chai';
import { KeyKind } from '../../../storage/index.js';
import { unreachableError } from '../../../src/router/forwarding/forwarder.js';
import type { RedisClient } from '../../support/redis-client.js';
import {
  breakConnection,
  deliver,
  loseReply,
  loseRequest,
  openForwardingRedis,
  type Link,
} from '../support/forwarding-redis.js';
import type { ShardRedis } from '../support/shard-redis.js';
import { receiptLifetimeMs } from '../../../src/shard/apply/fixed-limits.js';

describe('a Redis command in a numbered database whose leader is lost', () => {
  let leader: ShardRedis;
  let entry: ShardRedis;
  /** Clients of the node that forwards, and of the leader. */
  let client: RedisClient;
  let direct: RedisClient;
  /** The fates of the next forwarded requests. Later ones are delivered. */
  let links: Link[];
  let published: number;
  /** The channels whose subscribers the leader has disconnected. */
  let lostChannels: string[];

  beforeEach(async () => {
    published = 0;
    lostChannels = [];
    ({ leader, entry, links } = await openForwardingRedis(({ channel, isSharded, isLost }) => {
      if (isLost === true) lostChannels.push(`${isSharded ? 'sharded ' : ''}${channel.toString()}`);
      else published++;
    }));
    [client, direct] = [entry.client(), leader.client()];
    for (const each of [client, direct]) await each.ask('SELECT 1');
  });
  afterEach(() => Promise.all([entry.close(), leader.close()]));

  const fates: Readonly<Record<string, readonly Link[]>> = {
    'its reply is lost': [loseReply],
    'its request is lost': [loseRequest],
    'the inquiry about it is lost too': [loseReply, loseRequest, loseReply],
    'its second attempt is lost too': [loseRequest, loseReply, deliver, loseReply],
  };
  for (const [fate, faults] of Object.entries(fates))
    for (const [command, reply] of [
      ['LPOP l', 'a'],
      ['BLPOP l 0', ['l', 'a']],
    ] as const)
      it(`D140: ${command} takes one element and delivers it if ${fate}`, async () => {
        await client.ask('RPUSH l a b c');
        links.push(...faults);
        expect(await client.ask(command)).to.deep.equal(reply);
        expect(links).to.have.length(0);
        expect(await direct.ask('LRANGE l 0 -1')).to.deep.equal(['b', 'c']);
      });

  it("D803: disconnects the subscribers of a transaction's channels if its reply is lost, and no others", async () => {
    const [subscriber, bystander] = [entry.client(), entry.client()];
    await subscriber.ask('SUBSCRIBE news');
    await bystander.ask('SUBSCRIBE other');
    const transaction = ['MULTI', 'INCR k', 'PUBLISH news 1', 'EXEC'];
    links.push(loseRequest);
    expect((await client.askAll(transaction)).at(-1)).to.deep.equal([1, 0]);
    expect([published, await subscriber.collect()], 'after a lost request').to.deep.equal([1, []]);
    const disconnected = once(subscriber.socket, 'end');
    links.push(loseReply);
    expect((await client.askAll(transaction)).at(-1)).to.deep.equal([2, 0]);
    await disconnected;
    expect([published, await bystander.collect()]).to.deep.equal([2, []]);
  });

  it("D914: disconnects the subscribers of a script's channels if its reply is lost", async () => {
    const calls = ["'publish','a',1", "'publish','a',2", "'spublish','a',3", "'publish','b',4"];
    const publish = calls.map((call) => `redis.call(${call});`).join('');
    const count = "return(redis.call('incr',KEYS[1])) 1 k";
    links.push(loseRequest);
    expect(await client.ask(`EVAL ${publish}${count}`)).to.equal(1);
    links.push(loseReply);
    expect(await client.ask(`EVAL ${count}`)).to.equal(2);
    expect([published, lostChannels], 'without a doubtful message').to.deep.equal([4, []]);
    links.push(loseReply);
    expect(await client.ask(`EVAL ${publish}${count}`)).to.equal(3);
    expect([published, lostChannels]).to.deep.equal([8, ['a', 'sharded a', 'b']]);
  });

  it('D914: reports an unknown outcome if the channels of a script do not fit its receipt', async () => {
    const script = "for\tn=1,300\tdo\tredis.call('publish',string.rep('c',1000)..n,1)end";
    links.push(loseReply);
    expect(await client.ask(`EVAL ${script} 1 k`)).to.match(/^-UNKNOWN/);
    expect(published).to.equal(300);
  });

  it('D140: ignores a request that arrives late, even after later commands', async () => {
    const late: Promise<unknown>[] = [];
    let resend: Parameters<Link>[0] = () => undefined;
    const sendLate = (): number =>
      late.push(
        new Promise((resolve) => {
          resend(resolve);
        }),
      );
    links.push(
      (send, done) => {
        resend = send;
        breakConnection(done);
      },
      deliver,
      (send, done) => {
        sendLate();
        send(done);
      },
    );
    expect(await client.ask('RPUSH l a')).to.equal(1);
    expect(await client.ask('RPUSH l b')).to.equal(2);
    sendLate();
    await Promise.all(late);
    expect(await direct.ask('LRANGE l 0 -1')).to.deep.equal(['a', 'b']);
  });

  it('D140: takes effect once if the request and the inquiry reach the leader together', async () => {
    links.push((send, done) => {
      links.push((sendInquiry, onReply) => {
        send(() => undefined);
        sendInquiry(onReply);
      });
      breakConnection(done);
    });
    expect(await client.ask('RPUSH l a')).to.equal(1);
    expect(await direct.ask('LLEN l')).to.equal(1);
  });

  it('D140: loses no element to its first attempt, which is still blocked on the leader', async () => {
    const { served } = leader;
    let breakLink = (): void => undefined;
    links.push((send, done) => {
      send(() => undefined);
      breakLink = () => {
        breakConnection(done);
      };
    });
    await direct.ask('LLEN l');
    const timers = served.clock.timersSet;
    const popped = client.ask('BLPOP l 0');
    await served.until('the first attempt', () => served.clock.timersSet > timers);
    breakLink();
    await served.until('the second attempt', () => served.clock.timersSet > timers + 1);
    await direct.ask('RPUSH l a');
    expect(await popped).to.deep.equal(['l', 'a']);
  });

  it('executes a transaction once, and publishes the message of its script once', async () => {
    const publish = "EVAL return(redis.call('publish','news','hello')) 0";
    await client.askAll(['MULTI', 'RPUSH l a', publish, 'LLEN l']);
    links.push((send, done) => {
      send(() => undefined);
      send(() => {
        breakConnection(done);
      });
    });
    expect(await client.ask('EXEC')).to.deep.equal([1, 0, 1]);
    expect([await direct.ask('LLEN l'), published]).to.deep.equal([1, 1]);
  });

  it('repeats a read', async () => {
    links.push(loseReply);
    expect(await client.ask('LLEN l')).to.equal(0);
  });

  it('replies UNKNOWN if the reply was too large to keep', async () => {
    for (let n = 0; n < 30; n++) await direct.ask(`RPUSH l ${'x'.repeat(9000)}`);
    links.push(loseReply);
    expect(await client.ask('LPOP l 30')).to.match(/^-UNKNOWN/);
  });

  it('D140: replies UNKNOWN if a missing receipt may have expired', async () => {
    links.push(loseRequest, (send, done) => {
      send((error, reply) => {
        done(error, reply);
        entry.served.clock.jump(receiptLifetimeMs);
      });
    });
    expect(await client.ask('RPUSH l a')).to.match(/^-UNKNOWN/);
  });

  it('D140: does not run a job again whose receipt has expired because the clocks stepped forward', async () => {
    links.push((send, done) => {
      send(() => {
        const { clock } = entry.served;
        const wallMs = clock.wallMs() + 2 * receiptLifetimeMs;
        clock.wallMs = () => wallMs;
        void leader.served.pass(2 * receiptLifetimeMs).then(() => breakConnection(done));
      });
    });
    expect(await client.ask('RPUSH l a')).to.match(/^-UNKNOWN/);
    expect(await direct.ask('LLEN l')).to.equal(1);
  });

  it('waits for a leader for longer than a cluster client would', async () => {
    const refuse: Link = (_, done) => {
      done(unreachableError('leader', 'refused'), undefined);
    };
    links.push(refuse, refuse, refuse);
    const reply = client.ask('RPUSH l a');
    for (const left of [2, 1, 0]) {
      await entry.served.until('an attempt', () => links.length === left);
      await entry.served.pass(3000);
    }
    expect(await reply).to.equal(1);
  });

  /** Counts the receipts in the slot of the database, and those in the buffer. */
  async function countReceipts(): Promise<readonly number[]> {
    const { replica } = leader.served;
    const inSlot = await replica.count('{redis.db1}', KeyKind.session);
    return [inSlot, [...replica.machine.receiptBuffer.list()].length];
  }

  it('D964: keeps one receipt in the slot below cluster level 9, and removes it after a minute', async () => {
    const { served } = leader;
    served.level = 8;
    for (let n = 0; n < 5; n++) await client.ask('RPUSH l a');
    expect(await countReceipts()).to.deep.equal([1, 0]);
    for (let n = 0; n < 3; n++) await served.pass(receiptLifetimeMs / 2);
    await served.pass(1000);
    expect(await countReceipts()).to.deep.equal([0, 0]);
  });

  it('D964: buffers one receipt for consecutive commands, but none for an inquiry', async () => {
    for (let n = 0; n < 5; n++) await client.ask('RPUSH l a');
    expect(await countReceipts()).to.deep.equal([0, 1]);
    links.push(loseRequest);
    await client.ask('RPUSH l a');
    expect(await countReceipts()).to.deep.equal([1, 1]);
  });

  it('D964: takes effect once if the level rises before its inquiry', async () => {
    leader.served.level = 8;
    links.push((send, done) => {
      send(() => {
        leader.served.level = 9;
        breakConnection(done);
      });
    });
    expect(await client.ask('RPUSH l a')).to.equal(1);
    expect(await direct.ask('LLEN l')).to.equal(1);
  });
});
