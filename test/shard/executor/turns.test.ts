import { expect } from 'chai';
import { Call } from '../../../src/shard/base/call.js';
import type { TransactionKeyspace } from '../../../src/shard/values/keyspace.js';
import { bytes } from '../support/command-texts.js';
import { Replica, WholeShard, entryOf } from '../support/replica.js';
import { ServedShard } from '../support/served-shard.js';

describe('a Redis command on ten thousand keys', () => {
  it('yields to the event loop while it is executed, applied and read', async () => {
    let turns = 0;
    const nextTurn = (run: () => void): void => {
      turns++;
      setImmediate(run);
    };
    const clock = { monotonicMs: () => 0, atEndOfTick: nextTurn };
    const replica = Replica.fresh(undefined, 1, (...at) => new WholeShard(...at, clock));
    const { shard, group } = new ServedShard(replica);
    group.lead();
    const keys = Array.from({ length: 10_000 }, (_, n) => bytes(`{1}${n}`));
    const stored = {
      keys,
      execute: (keyspace: TransactionKeyspace) => {
        for (const key of keys) keyspace.set(key, Buffer.from('x'));
        return Promise.resolve();
      },
    };
    await shard.execute(stored, new Call());
    // Each wait in the run queue schedules two callbacks, and every job waits once before it starts.
    expect(turns).to.be.at.least(8);
    turns = 0;
    const count = await shard.executeReadOnly({
      keys,
      execute: (keyspace) =>
        Promise.resolve(keys.filter((key) => keyspace.get(key) !== undefined).length),
    });
    expect([count, turns >= 6]).to.deep.equal([keys.length, true]);
    // Another replica applies the same entry.
    turns = 0;
    const follower = Replica.fresh();
    const [command = bytes('')] = group.proposed.slice(-1);
    await follower.machine.apply(
      [entryOf(command, 1)],
      follower.engine.batch(),
      () =>
        new Promise((resolve) => {
          nextTurn(resolve);
        }),
    );
    expect(turns).to.be.at.least(10);
  });
});
