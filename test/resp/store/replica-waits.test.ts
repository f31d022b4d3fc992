import { expect } from 'chai';
import type { ShardReplicationReply } from '../../../proto/messages.js';
import { KvError } from '../../../src/runtime/errors.js';
import { ReplicaWaits } from '../../../src/resp/store/replica-waits.js';
import { ManualClock } from '../../support/manual-clock.js';

describe('the replica count of WAIT', () => {
  let clock: ManualClock;
  let shards: Map<number, ShardReplicationReply | undefined>;
  let waits: ReplicaWaits;
  let [calls, delayMs] = [0, 0];

  async function pass(ms: number): Promise<void> {
    for (let left = ms; left >= 0; left--) {
      await new Promise(setImmediate);
      if (left > 0) clock.jump(1);
    }
  }

  function start(wanted: number, timeoutMs: number, signal?: AbortSignal): { count?: number } {
    const result: { count?: number } = {};
    void waits.wait(wanted, timeoutMs, signal).then((count) => (result.count = count));
    return result;
  }

  beforeEach(() => {
    [clock, calls, delayMs] = [new ManualClock(), 0, 0];
    shards = new Map([
      [1, { commitIndex: 5, followerIndexes: [5, 5] }],
      [2, { commitIndex: 9, followerIndexes: [9, 8] }],
    ]);
    waits = new ReplicaWaits({
      clock,
      listShards: () => [...shards.keys()],
      fetchReplication: async (shard) => {
        calls++;
        const reply = shards.get(shard);
        if (delayMs > 0) await new Promise<void>((resolve) => clock.after(delayMs, resolve));
        if (reply !== undefined) return reply;
        throw new KvError('no leader', { code: 'KV_UNAVAILABLE', outcome: 'notApplied' });
      },
    });
  });

  it('D121: is that of the slowest shard, and is returned at the timeout if it is too low', async () => {
    const [one, two] = [start(1, 100), start(2, 100)];
    await pass(99);
    expect([one, two]).to.deep.equal([{ count: 1 }, {}]);
    await pass(1);
    expect(two).to.deep.equal({ count: 1 });
  });

  it('waits for a follower to catch up, but not for later writes', async () => {
    const result = start(2, Infinity);
    await pass(10);
    shards.set(2, { commitIndex: 20, followerIndexes: [20, 9] });
    await pass(20);
    expect(result).to.deep.equal({ count: 2 });
  });

  it('D121: ignores a poll that started before the command, and shares the next one', async () => {
    delayMs = 10;
    start(0, Infinity);
    await pass(5);
    shards.set(1, { commitIndex: 6, followerIndexes: [5, 5] });
    const results = [start(0, 1), start(0, 1)];
    await pass(20);
    expect([results, calls]).to.deep.equal([[{ count: 0 }, { count: 0 }], 4]);
  });

  it('is 0 while a shard has no leader, and stops polling after an abort', async () => {
    shards.set(2, undefined);
    const controller = new AbortController();
    const result = start(1, Infinity, controller.signal);
    await pass(10);
    controller.abort();
    const callsBefore = calls;
    await pass(50);
    expect([result, calls]).to.deep.equal([{ count: 0 }, callsBefore]);
  });
});
