import { expect } from 'chai';
import { ByteReader } from '../../src/runtime/bytes.js';
import { Call } from '../../src/shard/base/call.js';
import type { BackupSnapshot } from '../../src/shard/export/backup-snapshot.js';
import { slotOf } from '../../src/slots/slot.js';
import { bytes, put, write } from '../shard/support/command-texts.js';
import { delayScans } from '../support/slow-engine.js';
import { withShardCluster, type ShardCluster, type ShardNode } from './shard-cluster.js';

const noBytes = new Uint8Array();

async function settled<T>(cluster: ShardCluster, promise: Promise<T>): Promise<T> {
  let isSettled = false;
  const mark = (): void => {
    isSettled = true;
  };
  promise.then(mark, mark);
  await cluster.until('an outcome', () => isSettled);
  return promise;
}

function leaderOf({ leader }: ShardCluster): ShardNode {
  if (leader === undefined) throw new Error('the shard has no leader');
  return leader;
}

async function open(cluster: ShardCluster, barrierMs?: number): Promise<BackupSnapshot> {
  const { shard } = leaderOf(cluster).shard ?? {};
  if (shard === undefined) throw new Error('the leader has no shard');
  return settled(cluster, shard.openBackupSnapshot(barrierMs));
}

/** Sends a write to the leader. Returns an object that tracks its current outcome. */
function begin(cluster: ShardCluster, key: string): { outcome: string } {
  const state = { outcome: 'open' };
  const call = new Call();
  leaderOf(cluster).shard?.shard.write([write(put(key, 'value'))], call, (error) => {
    state.outcome = error?.code ?? 'applied';
  });
  return state;
}

async function has(moment: BackupSnapshot, key: string): Promise<boolean> {
  const { parts } = await moment.read([slotOf(bytes(key))], noBytes);
  const reader = new ByteReader(parts[0]?.records ?? noBytes);
  while (reader.remaining > 0) {
    reader.u8();
    reader.u64();
    const found = reader.lengthPrefixed().toString();
    reader.lengthPrefixed();
    if (found === key) return true;
  }
  return false;
}

describe('a backup snapshot of a shard and its write barrier', () => {
  it('D50: includes the writes already in flight, and blocks later writes until the barrier is released', () =>
    withShardCluster({}, async (cluster) => {
      const before = begin(cluster, 'before');
      // The write is appended to the log at the end of this event-loop tick.
      await new Promise<void>(cluster.clock.atEndOfTick.bind(cluster.clock));
      const moment = await open(cluster);
      const during = begin(cluster, 'during');
      await cluster.tick(20);
      expect([before.outcome, during.outcome]).to.deep.equal(['applied', 'open']);
      expect(await settled(cluster, moment.release())).to.equal(true);
      await cluster.until('the write is applied', () => during.outcome === 'applied');
      expect([await has(moment, 'before'), await has(moment, 'during')]).to.deep.equal([
        true,
        false,
      ]);
      await moment.close();
    }));

  it('D640: cannot be read once its replica has been quarantined', () =>
    withShardCluster({}, async (cluster) => {
      const moment = await open(cluster);
      await leaderOf(cluster).shard?.group.quarantine('a record differs');
      expect(await has(moment, 'key').catch(String)).to.contain('start the backup again');
      await moment.close();
    }));

  it('invalidates the snapshot and resumes writes once the barrier has blocked them for a second', () =>
    withShardCluster({}, async (cluster) => {
      const moment = await open(cluster);
      const during = begin(cluster, 'during');
      await cluster.until('the write is applied', () => during.outcome === 'applied');
      expect(await settled(cluster, moment.release())).to.equal(false);
      await moment.close();
    }));

  it('resumes writes sooner if the caller has asked for a shorter barrier', () =>
    withShardCluster({}, async (cluster) => {
      const startMs = cluster.clock.monotonicMs();
      const moment = await open(cluster, 200);
      const during = begin(cluster, 'during');
      await cluster.until('the write is applied', () => during.outcome === 'applied');
      expect(cluster.clock.monotonicMs() - startMs).to.be.within(200, 900);
      expect(await settled(cluster, moment.release())).to.equal(false);
      await moment.close();
    }));

  it('invalidates the snapshot if another replica has become leader, even before the old leader notices', () =>
    withShardCluster({}, async (cluster) => {
      const moment = await open(cluster);
      const old = leaderOf(cluster);
      cluster.network.setNode(old.id, false);
      await cluster.until('another replica leads', () => cluster.leader !== old);
      expect(old.shard?.group.isLeader, 'the old one').to.equal(true);
      const released = moment.release();
      cluster.network.setNode(old.id, true);
      expect(await settled(cluster, released)).to.equal(false);
      await moment.close();
    }));

  it('D82: fails to open if the barrier ends before the engine has opened its scan', () =>
    withShardCluster({}, async (cluster) => {
      delayScans(leaderOf(cluster).engine, cluster.clock, 1100);
      const outcome = await open(cluster).then(() => 'opened', String);
      expect(outcome).to.match(/cannot be held now/);
    }));

  it('ends a drain only when a scan can be opened, and accepts writes meanwhile', () =>
    withShardCluster({}, async (cluster) => {
      const { engine, shard } = leaderOf(cluster);
      delayScans(engine, cluster.clock, 500);
      const startMs = cluster.clock.monotonicMs();
      const drained = shard?.shard.drainForBackup().then(() => cluster.clock.monotonicMs());
      const during = begin(cluster, 'during');
      const drainedMs = await settled(cluster, drained ?? Promise.resolve(NaN));
      expect(drainedMs - startMs).to.be.at.least(500);
      expect(during.outcome).to.equal('applied');
    }));

  it('opens only one scan after a drain, because the other shards of the cut pause their writes meanwhile', () =>
    withShardCluster({}, async (cluster) => {
      const { engine, shard } = leaderOf(cluster);
      await settled(cluster, shard?.shard.drainForBackup() ?? expect.fail('there is no shard'));
      delayScans(engine, cluster.clock, 500);
      const startMs = cluster.clock.monotonicMs();
      await (await open(cluster)).close();
      expect(cluster.clock.monotonicMs() - startMs).to.be.within(500, 999);
    }));

  it('rejects a second snapshot and a leadership transfer while the barrier is held', () =>
    withShardCluster({}, async (cluster) => {
      const moment = await open(cluster);
      const { shard, group } = leaderOf(cluster).shard ?? {};
      const second = await settled(
        cluster,
        shard?.openBackupSnapshot().catch((error: unknown) => String(error)) ?? Promise.resolve(''),
      );
      expect(second).to.match(/cannot be held now/);
      const [next] = cluster.replicas.filter(({ replica }) => replica !== group?.replica);
      expect(group?.transferLeadership(next?.replica ?? group.replica)).to.equal(false);
      expect(await settled(cluster, moment.release())).to.equal(true);
      await moment.close();
    }));
});
