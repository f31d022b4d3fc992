import { expect } from 'chai';
import { KeyKind } from '../../../storage/index.js';
import { PutSessions, type KeyWrite } from '../../../src/resp/store/put-sessions.js';
import { toRejectionError } from '../../../src/router/messages/rejections.js';
import { diskFullError, sessionDeadlineMsMax } from '../../../src/shard/base/shard-errors.js';
import { put } from '../../shard/support/command-texts.js';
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
import { bufferedResultsMax } from '../../../src/shard/apply/fixed-limits.js';

describe('a node that forwards Redis commands', () => {
  let leader: ShardRedis;
  let entry: ShardRedis;
  let links: Link[];
  let requests: Uint8Array[];
  /** Clients of the node that forwards, and of the leader. */
  let client: RedisClient;
  let direct: RedisClient;

  beforeEach(async () => {
    ({ leader, entry, links, requests } = await openForwardingRedis());
    [client, direct] = [entry.client(), leader.client()];
  });
  afterEach(() => Promise.all([entry.close(), leader.close()]));

  async function putLogTimeAhead(): Promise<void> {
    const { served } = leader;
    served.group.setClocks(served.clock.wallMs() - 3_600_000);
    await served.pass(1000);
    expect(served.shard.timeSample?.aheadMs).to.equal(3_600_000);
  }

  /** Delivers the request, and breaks the connection once `meanwhile` has run. */
  const loseReplyAfter =
    (meanwhile: () => Promise<unknown>): Link =>
    (send, done) => {
      send(() => void meanwhile().then(() => breakConnection(done)));
    };

  describe('for keys with a TTL', () => {
    it('answers GET with one read index and no job, until the key is due', async () => {
      const { group, clock } = leader.served;
      await direct.ask('SET a v PX 50');
      const [countJobs, reads] = [entry.countJobs(), group.reads.length];
      clock.jump(49);
      expect(await client.ask('GET a')).to.equal('v');
      expect([countJobs(), group.reads.length - reads]).to.deep.equal([0, 1]);
      clock.jump(1);
      expect(await client.ask('GET a')).to.equal(null);
      expect(countJobs()).to.equal(1);
    });

    it('sends concurrent SETs in one call, without a job or a session record per slot', async () => {
      const countJobs = entry.countJobs();
      const sets = ['SET a v EX 9', 'SET b v PX 9000', 'SETEX c 9 v', 'PSETEX d 9000 v'];
      expect(await client.askAll(sets)).to.deep.equal(sets.map(() => 'OK'));
      expect([requests.length, countJobs()]).to.deep.equal([1, 0]);
      expect(await leader.served.replica.count('d', KeyKind.session)).to.equal(0);
      expect(await direct.ask('PTTL d')).to.equal(9000);
    });

    it('D71: keeps a TTL in wall-clock time, without a job', async () => {
      await putLogTimeAhead();
      const countJobs = entry.countJobs();
      await client.ask('SET a v EX 100');
      expect([await direct.ask('PTTL a'), countJobs()]).to.deep.equal([100_000, 0]);
    });

    it('D270: applies a SET whose request was lost, and ignores that request if it arrives later', async () => {
      let sendLate: Parameters<Link>[0] = () => undefined;
      links.push((send, done) => {
        sendLate = send;
        breakConnection(done);
      });
      const replies = await client.askAll(['SET a old EX 9', 'GET a', 'SET a new EX 9']);
      expect(replies).to.deep.equal(['OK', 'old', 'OK']);
      await new Promise((resolve) => sendLate(resolve));
      expect(await direct.ask('GET a')).to.equal('new');
    });

    it('D270: does not repeat a SET whose reply was lost, even if its TTL now converts differently', async () => {
      links.push(loseReplyAfter(() => direct.ask('SET a new').then(putLogTimeAhead)));
      expect(await client.ask('SET a old EX 100')).to.equal('OK');
      expect([await direct.ask('GET a'), requests.length]).to.deep.equal(['new', 2]);
    });

    it('D270: keeps the sessions of a lost batch whose slots have moved, and resends no other write', async () => {
      links.push(
        loseReplyAfter(() => direct.ask('SET a new')),
        (_, done) => done(toRejectionError('wrongShard'), undefined),
      );
      const replies = await client.askAll(['SET a old EX 9', 'SET b v EX 9', 'INCR c']);
      expect(replies.join()).to.match(/^OK,OK,-UNKNOWN/);
      expect(await direct.ask('MGET a b c')).to.deep.equal(['new', 'v', '1']);
    });

    const unknownFates: Readonly<Record<string, readonly Link[]>> = {
      'the second attempt is refused': [loseReply, (_, done) => done(diskFullError(), undefined)],
      'four attempts are lost': [loseRequest, loseRequest, loseRequest, loseRequest],
      'its stored result may have expired': [
        (_, done) => {
          breakConnection(done);
          entry.served.clock.jump(sessionDeadlineMsMax);
        },
      ],
    };
    for (const [fate, faults] of Object.entries(unknownFates))
      it(`D270: replies UNKNOWN to a SET if ${fate}`, async () => {
        links.push(...faults);
        expect(await client.ask('SET a v EX 9')).to.match(/^-UNKNOWN/);
        expect(requests).to.have.length(faults.length);
      });

    it('D270: opens another session before a shard would forget a put that is still unanswered', () => {
      const sent: KeyWrite[] = [];
      const add = (write: KeyWrite, done: (result: 'ok') => void): void => {
        if (sent.push(write) > 1) done('ok');
      };
      const sessions = new PutSessions<'ok'>({ add }, entry.served.clock);
      for (let n = 0; n < bufferedResultsMax + 2; n++)
        sessions.write(put('a', 'v'), leader, () => undefined);
      const [full, , next] = sent.slice(-3).map(({ session }) => session);
      expect(full).to.include({ sequence: bufferedResultsMax, firstUnacknowledged: 1 });
      expect(next).to.include({ sequence: 2, firstUnacknowledged: 2 });
      expect(next?.clientId).not.to.deep.equal(full?.clientId);
    });
  });

  describe('for a cached script', () => {
    const source = `return(redis.call('incr',KEYS[1]))--${'x'.repeat(5000)}`;
    let hash: string;
    beforeEach(async () => {
      hash = String(await client.ask(`SCRIPT LOAD ${source}`));
    });

    const listSentSources = (): readonly boolean[] =>
      requests.map((request) => request.length > source.length);

    /** Both nodes share this process's cache, so the leader gets a hash that neither knows. */
    const lackScript: Link = (send, done) => {
      const text = Buffer.from(requests.at(-1) ?? []).toString('latin1');
      send(done, Buffer.from(text.replaceAll(hash, '0'.repeat(hash.length)), 'latin1'));
    };

    it('sends only the hash', async () => {
      expect(await client.ask(`EVALSHA ${hash} 1 n`)).to.equal(1);
      expect(listSentSources()).to.deep.equal([false]);
    });

    it('sends the hash for an EVAL too, until the leader asks for the source', async () => {
      expect(await client.ask(`EVAL ${source} 1 n`)).to.equal(1);
      expect(await client.ask(`EVAL_RO ${source} 1 n`)).to.match(/^-ERR Write commands/);
      links.push(lackScript);
      expect(await client.ask(`EVAL ${source} 1 n`)).to.equal(2);
      expect(listSentSources()).to.deep.equal([false, false, false, true]);
    });

    it('D271: runs a transaction once if the leader asks for its script', async () => {
      await client.askAll(['MULTI', 'INCR n', `EVALSHA ${hash} 1 n`, `EVALSHA ${hash} 1 n`]);
      links.push(lackScript, deliver);
      expect(await client.ask('EXEC')).to.deep.equal([1, 2, 3]);
      expect(listSentSources()).to.deep.equal([false, true]);
    });

    it('D271: runs a script that leaves the cache after the job has begun', async () => {
      await client.askAll(['MULTI', 'INCR n', 'SCRIPT FLUSH', `EVALSHA ${hash} 1 n`]);
      expect(await client.ask('EXEC')).to.deep.equal([1, 'OK', 2]);
    });

    it('D140: recovers a lost reply from a leader that lacks the script', async () => {
      links.push(loseReply, lackScript);
      expect(await client.ask(`EVALSHA ${hash} 1 n`)).to.equal(1);
      expect([await direct.ask('GET n'), requests.length]).to.deep.equal(['1', 2]);
    });

    it('replies NOSCRIPT after one call if no node has the script', async () => {
      expect(await client.ask(`EVALSHA ${'0'.repeat(40)} 1 n`)).to.match(/^-NOSCRIPT/);
      expect(requests).to.have.length(1);
    });
  });
});
