import { expect } from 'chai';
import { BackupService } from '../../src/api/services/backup-service.js';
import { takeClusterSnapshot, type ClusterAccess } from '../../src/backup/cut/cut.js';
import { firstHeavyCounter } from '../../src/shard/apply/transactions/part.js';
import { ServedShard } from '../shard/support/served-shard.js';
import { DirectRound } from '../shard/transactions/direct-round.js';

/** Lets a cut fail at a second shard whose disk is full, and returns what a large transaction gets from the first. */
async function reserveAfterFailedCut(): Promise<string> {
  const { shard, clock } = ServedShard.leading();
  const createService = (isDiskFull: boolean): BackupService =>
    new BackupService({
      clock,
      shard: () => (isDiskFull ? undefined : shard),
      isDiskFull: () => isDiskFull,
      bulkRate: { wait: () => Promise.resolve() },
    });
  const [healthy, full] = [createService(false), createService(true)];
  const leaders = new Map([
    [1, 'healthy'],
    [2, 'full'],
  ]);
  const access: ClusterAccess = {
    findLeaders: () => Promise.resolve({ clusterId: 'c', leaders }),
    callNode: async (address, { path, reply }, request) => {
      const method = (address === 'full' ? full : healthy).methods[path.split('/').at(-1) ?? ''];
      return reply.decode(reply.encode((await method?.(request, false)) as never));
    },
    sleep: () => Promise.resolve(),
    startInterval: (ms, run) => clock.every(ms, run),
    wallMs: () => clock.wallMs(),
    random: () => 0,
  };
  expect(await takeClusterSnapshot(access).catch(String)).to.contain('KV_DISK_FULL');
  const round = new DirectRound(shard, 5);
  Object.assign(round.id, { counter: firstHeavyCounter });
  return (await round.reserve('a')).kind;
}

describe('a cut that cannot drain one of the shards', () => {
  it('D293: lets large transactions resume on the others at once', async () => {
    expect(await reserveAfterFailedCut()).to.equal('granted');
  });
});
