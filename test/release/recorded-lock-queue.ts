/** Writes and checks the lock queue of a recorded release, which has a holder and two waiters. */
import { expect } from 'chai';
import type { LockRequest } from '../../proto/messages.js';
import { Connections } from '../../src/client/connections.js';
import { callUnary } from '../../src/client/unary-call.js';
import type { LocalCluster } from '../../src/testing/local-cluster.js';
import { rpc } from '../../src/wire/rpc.js';
import { bytesOf, latin1 } from './recorded-state.js';

const name = 'queued';
export const lockQueuePrefix = `lock/{${name}}`;

const contenders = ['first', 'second', 'third'].map((value, n) => ({
  name,
  id: `${n + 1}`.repeat(32),
  ttlMs: 24 * 3_600_000,
  value: bytesOf(value),
})) satisfies LockRequest[];

const callOptions = (cluster: LocalCluster): { endpoint: string; deadline: number } => ({
  endpoint: cluster.node(1).clientAddress,
  deadline: Date.now() + 60_000,
});

async function countContenders(cluster: LocalCluster): Promise<number> {
  let count = 0;
  for await (const { kvs = [] } of cluster.admin.scan({ prefix: bytesOf(`${lockQueuePrefix}/`) }))
    count += kvs.length;
  return count;
}

export async function writeLockQueue(cluster: LocalCluster): Promise<void> {
  const connections = new Connections();
  try {
    for (const [n, contender] of contenders.entries()) {
      // A waiter's call fails when its connection closes, and the waiter keeps its place.
      callUnary(connections, rpc.lock, contender, callOptions(cluster)).catch(() => undefined);
      const isQueued = async (): Promise<boolean> => (await countContenders(cluster)) > n;
      await cluster.waitFor(`${n + 1} contenders`, 30_000, isQueued);
    }
  } finally {
    connections.close();
  }
}

/** Checks that the lock passes to each contender in turn, with a rising fencing token. */
export async function expectLockQueue(cluster: LocalCluster): Promise<void> {
  expect(await countContenders(cluster)).to.equal(contenders.length);
  const connections = new Connections();
  try {
    let previousFence = 0;
    for (const contender of contenders) {
      const options = callOptions(cluster);
      const { fence = 0 } = await callUnary(connections, rpc.lock, contender, options);
      const leader = await callUnary(connections, rpc.getLeader, { name }, options);
      expect(fence).to.be.above(previousFence);
      expect(leader.fence).to.equal(fence);
      expect(leader.value && latin1(leader.value)).to.equal(latin1(contender.value));
      await callUnary(connections, rpc.unlock, { name, id: contender.id }, options);
      previousFence = fence;
    }
  } finally {
    connections.close();
  }
  expect(await countContenders(cluster)).to.equal(0);
}
