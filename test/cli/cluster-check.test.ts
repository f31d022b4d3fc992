import { expect } from 'chai';
import type { ReplicaHashReply } from '../../proto/messages.js';
import { Check } from '../../src/cli/cluster/cluster-check.js';
import type { GroupOverview, NodeStatus } from '../../src/cli/cluster/cluster-overview.js';

/** Checks one replica that is pending for five polls, which is longer than the limit of 10 ms. */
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
  const run = new Check(client, { groups: [group], nodes: [node] }, 10);
  const [verdict] = await run.all();
  return { replica: verdict?.replicas[0], progress: run.progress, hashesTaken };
}

describe('the time limit of cluster check', () => {
  it('does not count while a replica hashes', async () => {
    const { replica, progress } = await check((poll) => ({ hashedBytes: poll * 2 ** 20 }));
    expect(replica).to.include({ hash: 'abc', error: '' });
    expect(progress).to.match(/^1 of 1 group checked, 5(\.0)? MiB hashed$/);
  });

  it('does not count while a replica applies its log', async () => {
    const { replica } = await check((poll) => ({ appliedIndex: poll }));
    expect(replica).to.include({ hash: 'abc', error: '' });
  });

  it('ends the check of a replica that shows no progress, without another round', async () => {
    const { replica, hashesTaken } = await check(() => ({}));
    expect(replica?.error).to.contain('raise --within');
    expect(hashesTaken).to.equal(1);
  });
});
