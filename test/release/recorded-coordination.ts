/** Writes and checks the lease, held lock, resume token and prepared transactions of a recorded release. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { expect } from 'chai';
import { connect, slotOf, type QuorateClient } from '../../src/client/index.js';
import type { LocalCluster } from '../../src/testing/local-cluster.js';
import { lockQueuePrefix } from './recorded-lock-queue.js';
import { largeCommitKeys, withRedis, writeLargeCommit } from './recorded-redis.js';
import { bytesOf, latin1, type ClusterState, type RecordedCoordination } from './recorded-state.js';

const dayMs = 24 * 3_600_000;
const leasedKeys = ['leased-a', 'leased-b', 'leased-c', 'leased-d'];
const lockName = 'held';
const watchedPrefix = 'watched/';
const pieceMessage = 'suspended after one piece';

export const isLeasedKey = (key: string): boolean =>
  leasedKeys.includes(key) ||
  key.startsWith(`lock/{${lockName}}`) ||
  key.startsWith(lockQueuePrefix);

export async function writeCoordination(cluster: LocalCluster): Promise<RecordedCoordination> {
  const kv = connect({ endpoints: cluster.endpoints });
  try {
    const { id } = await kv.lease('lease', { ttlMs: dayMs });
    for (const key of leasedKeys) await kv.put(key, 'leased', { lease: id });
    const { fence } = await kv.lock(lockName, { ttlMs: dayMs });
    const watch = kv.watch({ prefix: watchedPrefix });
    await watch.ready;
    await kv.put(`${watchedPrefix}before`, '1');
    const resumeToken = (await watch[Symbol.asyncIterator]().next()).value?.resumeToken;
    if (resumeToken === undefined) throw new Error('the watch has sent no resume token');
    await kv.put(`${watchedPrefix}after`, '2');
    return { lease: { key: latin1(id.key), revision: id.revision }, fence, resumeToken };
  } finally {
    kv.close();
  }
}

/** Checks that the lease still owns its keys, and that the lock is held until its key is deleted. */
export async function expectLeaseAndLock(
  cluster: LocalCluster,
  recorded: RecordedCoordination,
): Promise<void> {
  const kv = connect({ endpoints: cluster.endpoints });
  try {
    const lease = { ...recorded.lease, key: bytesOf(recorded.lease.key) };
    const { ttlMs, keys = [] } = await cluster.admin.showLease({ lease });
    expect([ttlMs, keys.map(latin1).sort()]).to.deep.equal([dayMs, leasedKeys]);
    await cluster.admin.revoke({ lease });
    expect(await kv.getMany(leasedKeys)).to.deep.equal(leasedKeys.map(() => undefined));

    expect(await kv.tryLock(lockName)).to.equal(undefined);
    for await (const { key } of kv.list({ prefix: `lock/{${lockName}}/` })) await kv.delete(key);
    expect((await kv.tryLock(lockName))?.fence).to.be.above(recorded.fence);
  } finally {
    kv.close();
  }
}

/** Checks that a watch continues from the token. The node must have replayed its log, which fills the history. */
export async function expectResumedWatch(
  cluster: LocalCluster,
  { resumeToken }: RecordedCoordination,
): Promise<void> {
  const kv = connect({ endpoints: cluster.endpoints });
  try {
    const { value } = await kv
      .watch({ prefix: watchedPrefix, resumeToken, strict: true })
      [Symbol.asyncIterator]()
      .next();
    expect(value).to.include({ kind: 'put', key: `${watchedPrefix}after`, value: '2' });
  } finally {
    kv.close();
  }
}

/**
 * Returns a module for --import that suspends two-phase commit in an unbundled node. After one
 * SIGUSR2 each shard applies only one more piece of a staged round. After a second no participant
 * finishes a round, and after a third no coordinator commits one.
 */
export function createRoundSuspender(checkout: string): string {
  const folder = pathToFileURL(join(checkout, 'dist/src/shard/transactions/participant')).href;
  const code = `
    import { Participant } from '${folder}/participant.js';
    import { RoundLog } from '${folder}/round-log.js';
    const hang = () => new Promise(() => {});
    const { finishPiece } = RoundLog.prototype;
    function finishLastPiece(request) {
      this.finishPiece = hang;
      return finishPiece.call(this, request).finally(() => console.error('${pieceMessage}'));
    }
    const steps = [
      () => (RoundLog.prototype.finishPiece = finishLastPiece),
      () => (Participant.prototype.finish = hang),
      () => (Participant.prototype.commit = hang),
    ];
    process.on('SIGUSR2', () => steps.shift()());`;
  return `data:text/javascript,${encodeURIComponent(code)}`;
}

async function countLockedSlots(cluster: LocalCluster): Promise<number> {
  const page = await (await fetch(`http://${cluster.node(1).httpAddress}/metrics`)).text();
  const samples = [...page.matchAll(/^quorate_shard_locked_slots\S* (\d+)$/gm)];
  return samples.reduce((sum, [, count]) => sum + Number(count), 0);
}

async function suspendNextStep(cluster: LocalCluster): Promise<void> {
  process.kill(Number(cluster.pid(1)), 'SIGUSR2');
  await cluster.status(1);
}

/**
 * Deletes the keys of the large commit, and writes them again in a staged round that is committed
 * but only partly applied. So they equal those of the last backup only if recovery applies every piece.
 */
export async function leaveCommitStaged(cluster: LocalCluster): Promise<void> {
  await withRedis(cluster, async (redis) => {
    for (const key of largeCommitKeys) await redis.del(key);
    await suspendNextStep(cluster);
    // This call gets no reply, and fails when the client disconnects.
    writeLargeCommit(redis).catch(() => undefined);
    await cluster.waitFor('a piece is applied', 60_000, () =>
      Promise.resolve(readFileSync(cluster.node(1).logFile, 'utf8').includes(pieceMessage)),
    );
  });
}

/**
 * Leaves two transactions prepared, of which one is committed and the other undecided. Returns the
 * state after recovery, which must finish the first and abort the second. The first changes only
 * revisions, so the values still equal those of the last backup.
 */
export async function leaveTransactionsPrepared(
  cluster: LocalCluster,
  client: QuorateClient,
  state: ClusterState,
): Promise<ClusterState> {
  const { slots } = await client.topology();
  const findShard = (slot: number): number | undefined =>
    slots.find(({ first, last }) => first <= slot && slot <= last)?.shardId;
  const pickOnePerShard = (prefix: string): ClusterState['entries'] => {
    const entries = state.entries.filter(({ key }) => key.startsWith(prefix));
    return [
      ...new Map(entries.map((each) => [findShard(slotOf(bytesOf(each.key))), each])).values(),
    ];
  };
  const stagedSlots = await countLockedSlots(cluster);

  await suspendNextStep(cluster);
  const committed = pickOnePerShard('first-text-');
  const { results = [] } = await client.txn({
    then: committed.map(({ key, value }) => ({
      put: { key: bytesOf(key), value: bytesOf(value) },
    })),
  });
  await suspendNextStep(cluster);
  const undecided = pickOnePerShard('second-text-');
  const deletes = undecided.map(({ key }) => ({ delete: { key: bytesOf(key) } }));
  // This call gets no reply, and fails when the client closes.
  client.txn({ then: deletes }).catch(() => undefined);
  // A coordinator does not lock its own slot.
  const lockedSlots = stagedSlots + committed.length + undecided.length - 2;
  await cluster.waitFor(
    `${lockedSlots} locked slots`,
    10_000,
    async () => (await countLockedSlots(cluster)) === lockedSlots,
  );
  const entries = state.entries.map((entry) => ({
    ...entry,
    revision: results[committed.indexOf(entry)]?.put?.revision ?? entry.revision,
  }));
  return { ...state, entries };
}
