import { expect } from 'chai';
import { Call } from '../../../src/shard/base/call.js';
import { run } from '../support/redis-commands.js';
import { ServedShard } from '../support/served-shard.js';
import { buildTestJob } from '../../resp/support/test-job.js';

function blockingPop(served: ServedShard): Promise<unknown> {
  const commands = [['blpop', 'q', '1'].map((word) => Buffer.from(word))];
  const wait = { ms: 1000, waitedMs: 0 };
  const { job } = buildTestJob({ commands, version: 2, wait });
  return served.shard.execute(job, new Call()).catch((error: unknown) => error);
}

describe('blocking commands at the leader', () => {
  it('need one read index per leadership while they find elements', async () => {
    const served = ServedShard.leading();
    await run(served, 'rpush q a b c');
    await blockingPop(served);
    await blockingPop(served);
    expect(served.group.reads).to.have.length(1);
    served.group.stepDown({ kind: 'notApplied', reason: 'notLeader' });
    served.group.lead();
    await blockingPop(served);
    expect(served.group.reads).to.have.length(2);
  });

  it('are answered if they block and wake in a batch in which a later job fails', async () => {
    const served = ServedShard.leading();
    await run(served, 'rpush q first');
    await blockingPop(served);
    let reply: unknown;
    void blockingPop(served).then((replies) => (reply = replies));
    void run(served, 'rpush q second');
    const failing = { keys: [Buffer.from('q')], execute: () => Promise.reject(new Error('fails')) };
    served.shard.execute(failing, new Call()).catch(() => undefined);
    await served.until('the reply', () => reply !== undefined);
    expect(await run(served, 'llen q')).to.equal(':0');
  });

  it('find an element of an earlier leader, whose entry a new leader applies late', async () => {
    const served = ServedShard.leading();
    served.group.readsAtOnce = false;
    let replies: unknown;
    void blockingPop(served).then((all) => (replies = all));
    await served.settle();
    // Another executor's commit wakes no job here, like an entry of an earlier leader.
    const earlier = new ServedShard(served.replica);
    earlier.group.lead();
    await run(earlier, 'rpush q a');
    served.group.releaseReads();
    await served.until('the reply', () => replies !== undefined);
    expect(await run(earlier, 'llen q')).to.equal(':0');
  });

  it('report no timeout if the leader was deposed', async () => {
    const served = ServedShard.leading();
    const popped = blockingPop(served);
    await served.settle();
    served.group.readsAtOnce = false;
    await served.pass(1000);
    expect(served.group.waitingReads).to.have.length(1);
    served.group.stepDown({ kind: 'notApplied', reason: 'notLeader' });
    served.group.releaseReads();
    expect(await popped).to.include({ outcome: 'notApplied' });
  });
});
