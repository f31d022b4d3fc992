import { expect } from 'chai';
import type { ReplicaHashReply } from '../../proto/messages.js';
import { ReplicaCheck } from '../../src/cli/cluster/replica-check.js';
import type { GroupOverview, NodeStatus } from '../../src/overview/overview.js';

/**
 * Checks one replica whose hash stays pending for five polls, which is longer than the timeout of
 * 10 ms.
 */
async function check(pending: (poll: number) => Partial<ReplicaHashReply>): Promise<{
  readonly replica: { hash: string; error: string } | undefined;
  readonly progress: string;
  readonly hashesTaken: number;
}> {
  let [polls, hashesTaken] = [0, 0];
  const none = { appliedIndex: 7, hash: '', keys: 0, pending: true };
  const client = {
    takeHash: () => Promise.resolve({ index: 6 + ++hashesTaken }),
    replicaHash: () =>
      Promise.resolve(
        ++polls > 5 ? { ...none, hash: 'abc', pending: false } : { ...none, ...pending(polls) },
      ),
  };
  const group = { id: 1, name: 'shard 1', nodes: [1] } as unknown as GroupOverview;
  const node = { node: { nodeId: 1, clientAddress: '' }, reply: {} } as NodeStatus;
  const run = new ReplicaCheck(client, { groups: [group], nodes: [node] }, 10);
  const [verdict] = await run.checkAllGroups();
  return { replica: verdict?.replicas[0], progress: run.progressText, hashesTaken };
}

describe('the timeout of `quorate cluster check`, which compares the data hashes of replicas', () => {
  it('does not expire while a replica is hashing', async () => {
    const { replica, progress } = await check((poll) => ({ hashedBytes: poll * 2 ** 20 }));
    expect(replica).to.include({ hash: 'abc', error: '' });
    expect(progress).to.match(/^1 of 1 group checked, 5(\.0)? MiB hashed$/);
  });

  it('does not expire while a replica is applying its log', async () => {
    const { replica } = await check((poll) => ({ appliedIndex: poll }));
    expect(replica).to.include({ hash: 'abc', error: '' });
  });

  it('fails a replica that makes no progress, without a retry', async () => {
    const { replica, hashesTaken } = await check(() => ({}));
    expect(replica?.error).to.contain('raise --within');
    expect(hashesTaken).to.equal(1);
  });
});
