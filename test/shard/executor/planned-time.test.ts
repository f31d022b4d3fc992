import { expect } from 'chai';
import { put, write } from '../support/command-texts.js';
import { run } from '../support/redis-commands.js';
import { ServedShard } from '../support/served-shard.js';

const hourMs = 3_600_000;

describe('Redis commands in a shard whose log time (the clock replicated in its log) is 8 hours ahead', () => {
  async function ahead(): Promise<ServedShard> {
    const served = new ServedShard();
    served.group.lead(served.clock.wallMs() + 8 * hourMs);
    await served.written(write(put('old', 'v', { ttlMs: hourMs })));
    served.group.setClocks(served.clock.wallMs());
    await served.pass(1000);
    expect(served.shard.timeSample?.aheadMs).to.equal(8 * hourMs);
    return served;
  }

  it('D71: accept and return wall-clock times, and expire keys at those times', async () => {
    const served = await ahead();
    const atMs = served.clock.wallMs() + 600_000;
    await run(served, `set a v pxat ${atMs - 1}`);
    await run(served, 'set b v px 599999');
    await run(served, 'set c v');
    await run(served, `pexpireat c ${atMs - 1}`);
    await served.pass(300_000);
    await run(served, 'append a w');
    for (const key of ['a', 'b', 'c']) {
      expect(await run(served, `pexpiretime ${key}`)).to.equal(`:${atMs - 1}`);
      expect(await run(served, `ttl ${key}`)).to.equal(':300');
    }
    await served.pass(299_998);
    for (const key of ['a', 'b', 'c']) expect(await run(served, `exists ${key}`)).to.equal(':1');
    await served.pass(1);
    for (const key of ['a', 'b', 'c']) expect(await run(served, `exists ${key}`)).to.equal(':0');
  });

  it('D71: do not shorten a TTL that was set while the clocks were wrong', async () => {
    const served = await ahead();
    await served.pass(hourMs - 1000);
    expect(await run(served, 'get old')).to.equal('v');
    await served.pass(hourMs / 19);
    expect(await run(served, 'get old')).to.equal('$-1');
  });
});

describe('Redis reads on a follower', () => {
  it('D72: require the leader only if they depend on the current time', async () => {
    const served = ServedShard.leading();
    await served.written(write(put('k', 'v', { ttlMs: 60_000 })), write(put('lasting', 'v')));
    served.group.stepDown({ kind: 'unknown', reason: 'steppedDown' });
    for (const name of ['ttl', 'pttl', 'expiretime', 'pexpiretime'])
      expect(await run(served, `${name} k`), name).to.equal('KV_NOT_LEADER');
    expect(await run(served, 'get k')).to.equal('v');
    expect(await run(served, 'ttl lasting')).to.equal(':-1');
  });

  it('D72: require the leader once a key is due by the wall clock', async () => {
    const served = ServedShard.leading();
    await served.written(write(put('k', 'v', { ttlMs: 20 })));
    served.group.stepDown({ kind: 'unknown', reason: 'steppedDown' });
    await served.pass(19);
    expect(await run(served, 'exists k')).to.equal(':1');
    await served.pass(1);
    expect(await run(served, 'exists k')).to.equal('KV_NOT_LEADER');
  });
});
