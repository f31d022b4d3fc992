import { expect } from 'chai';
import { Call } from '../../../src/shard/base/call.js';
import { batchDelayMsMax } from '../../../src/shard/base/proposal-batcher.js';
import { bytes, put, write } from '../../shard/support/command-texts.js';
import { ServedShard } from '../../shard/support/served-shard.js';
import { buildTestJob } from '../support/test-job.js';

describe('a leader with entries in flight', () => {
  let served: ServedShard;
  beforeEach(() => (served = ServedShard.leading()));

  function hset(key: string): Promise<unknown> {
    const commands = [['hset', key, 'f', 'v'].map((word) => Buffer.from(word))];
    const { job } = buildTestJob({ commands, version: 2 });
    return served.shard.execute(job, new Call()).catch((error: unknown) => error);
  }

  async function startInThreeTicks(): Promise<void> {
    await hset('first');
    served.group.atOnce = false;
    for (const key of 'abc') {
      void hset(key);
      await served.settle();
    }
    expect(served.group.waiting).to.have.length(1);
  }

  it('collects the jobs of several ticks in its next entry', async () => {
    await startInThreeTicks();
    await served.group.applyWaiting();
    await served.settle();
    expect(served.group.waiting).to.have.length(1);
  });

  it('proposes them anyway if the entry takes long', async () => {
    await startInThreeTicks();
    await served.pass(batchDelayMsMax);
    expect(served.group.waiting).to.have.length(2);
  });

  it('D304: keeps the last of its room for renewals', async () => {
    served.group.isBacklogged = true;
    const refusal = { code: 'KV_OVERLOADED', outcome: 'notApplied' };
    expect(served.write(write(put('k', 'v'))).error).to.include(refusal);
    expect(await hset('k')).to.include(refusal);
    const { length } = served.group.proposed;
    await served.written(write({ kind: 'renew', key: bytes('lease'), revision: 1 }));
    expect(served.group.proposed).to.have.length(length + 1);
  });
});
