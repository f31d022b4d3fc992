import { expect } from 'chai';
import type { CommandRequest } from '../../../proto/messages.js';
import { decodeOnePhaseReceipt } from '../../../src/resp/execution/one-phase-replies.js';
import { integer, ok } from '../../../src/resp/protocol/reply.js';
import { slotOf } from '../../../src/slots/slot.js';
import { rpc } from '../../../src/wire/rpc.js';
import { waitUntil } from '../../api/client-port.js';
import type { RedisClient } from '../../support/redis-client.js';
import {
  breakConnection,
  deliver,
  forwardTo,
  loseReply,
  loseRequest,
  type Link,
} from '../support/forwarding-redis.js';
import { ShardRedis } from '../support/shard-redis.js';

describe('MSET and pipelined writes through a node that does not lead', () => {
  let leader: ShardRedis;
  let entry: ShardRedis;
  let links: Link[];
  let requests: Uint8Array[];
  let client: RedisClient;
  let countJobs: () => number;
  const count = (): object => ({ commits: leader.countForwardedCommits(), jobs: countJobs() });

  /** The receipt lies in the slot of `b`, which is the lowest, and not in that of the first key. */
  const pipeline = ['INCR a', 'MSET c x d y', 'INCRBY a 5', 'DECR b', 'SETEX e 100 z'];
  async function expectOneEffect(): Promise<void> {
    expect(await client.askAll(pipeline)).to.deep.equal([11, 'OK', 16, -1, 'OK']);
    expect(links).to.have.length(0);
    const stored = await leader.client().ask('MGET a b c d e');
    expect(stored).to.deep.equal(['16', '-1', 'x', 'y', 'z']);
  }

  beforeEach(async () => {
    const port = { plainOrder: 'connection' } as const;
    leader = await ShardRedis.open(port);
    ({ entry, links, requests } = await forwardTo(leader, port, port));
    client = entry.client();
    await client.ask('SET a 10');
    countJobs = leader.countJobs();
  });
  afterEach(() => Promise.all([entry.close(), leader.close()]));

  it('need one request, one log entry and no job', async () => {
    const { group, replica } = leader.served;
    const [sent, logged] = [requests.length, group.proposed.length];
    expect(await client.askAll(pipeline)).to.deep.equal([11, 'OK', 16, -1, 'OK']);
    expect([requests.length, group.proposed.length]).to.deep.equal([sent + 1, logged + 1]);
    expect(count()).to.deep.equal({ commits: 1, jobs: 0 });
    const receipts = [...replica.machine.receiptBuffer.list()];
    expect(receipts.map(({ slot }) => slot)).to.deep.equal([slotOf(Buffer.from('b'))]);
  });

  it('D964: store their receipt in its slot below cluster level 9', async () => {
    leader.served.level = 8;
    await expectOneEffect();
    expect(count()).to.deep.equal({ commits: 1, jobs: 0 });
    expect([...leader.served.replica.machine.receiptBuffer.list()]).to.deep.equal([]);
  });

  const duplicate: Link = (send, done) => {
    send(() => undefined);
    send(done);
  };
  const fates: Readonly<Record<string, readonly Link[]>> = {
    'the reply is lost': [loseReply],
    'the request is lost': [loseRequest],
    'the request arrives twice': [duplicate],
    'the inquiry is lost too': [loseReply, loseRequest, loseReply],
    'the second attempt is lost too': [loseRequest, loseReply, deliver, loseReply],
  };
  for (const [fate, faults] of Object.entries(fates)) {
    it(`D141: take effect once if ${fate}`, async () => {
      links.push(...faults);
      await expectOneEffect();
      expect(leader.countForwardedCommits()).to.be.greaterThan(0);
    });

    it(`D141, T10: run once as a job if the commit is rejected and ${fate}`, async () => {
      await client.ask('SET b text');
      links.push(...faults);
      const replies = await client.askAll(['INCR a', 'INCR b']);
      expect(replies).to.deep.equal([11, '-ERR value is not an integer or out of range']);
      expect(await client.ask('GET a')).to.equal('11');
      expect(leader.countForwardedCommits()).to.be.greaterThan(0);
    });
  }

  it('D141: ignore a request that arrives after its inquiry', async () => {
    links.push((sendLate, done) => {
      links.push(deliver, (send, onReply) => sendLate(() => send(onReply)));
      breakConnection(done);
    });
    await expectOneEffect();
    expect(leader.countForwardedCommits()).to.equal(2);
  });

  it('D141: take effect once if the request and the inquiry arrive together', async () => {
    links.push((sendLate, done) => {
      links.push((send, onReply) => {
        send(onReply);
        sendLate(() => undefined);
      });
      breakConnection(done);
    });
    await expectOneEffect();
  });

  it('D04: start no job if the leader steps down with an unknown outcome', async () => {
    const { group } = leader.served;
    group.atOnce = false;
    links.push(deliver, loseRequest, loseRequest, loseRequest, loseRequest);
    const reply = client.ask('MSET a 1 b 2');
    await waitUntil('the proposal', () => group.waiting.length > 0);
    group.stepDown({ kind: 'unknown', reason: 'steppedDown' });
    expect(await reply).to.match(/^-UNKNOWN/);
    expect(count()).to.deep.equal({ commits: 1, jobs: 0 });
  });

  const unsuitable: Readonly<Record<string, CommandRequest>> = {
    'checks a WATCH': { expected: [Buffer.from('+OK\r\n')] },
    'wants a change report': { wantChanges: true },
    'has another command': { commands: [{ words: [Buffer.from('DEL'), Buffer.from('a')] }] },
  };
  for (const [what, fields] of Object.entries(unsuitable))
    it(`run as a job despite the hint if the request ${what}`, async () => {
      links.push((send, done) => {
        const request = rpc.command.request.decode(Buffer.concat(requests.slice(-1)));
        send(done, rpc.command.request.encode(Object.assign(request, fields)));
      });
      await client.ask('MSET a 1 b 2');
      expect(count()).to.deep.equal({ commits: 0, jobs: 1 });
    });

  it('D16: keep the stored format of their receipt', () => {
    const prefix = 'ffffffff 00000002 00 01 00000001 c000000000000000';
    const values = '00000001 00000001 4014000000000000';
    const stored = Buffer.from((prefix + values).replaceAll(' ', ''), 'hex');
    expect(decodeOnePhaseReceipt(stored)).to.deep.equal([ok, integer(3)]);
  });
});
