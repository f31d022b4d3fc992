import { expect } from 'chai';
import type { GroupStatusMessage, ReplicaHashReply } from '../../proto/messages.js';
import {
  ReplicaCheck,
  type GroupResult,
  type ReplicaCheckOptions,
} from '../../src/cli/cluster/replica-check.js';
import type { GroupOverview, NodeStatus } from '../../src/overview/overview.js';
import { invalid } from '../../src/runtime/errors.js';
import { ManualClock } from '../support/manual-clock.js';

/** A clock that skips to the end of each sleep. */
class SkippingClock extends ManualClock {
  override after(delayMs: number, fire: () => void): () => void {
    const cancel = super.after(delayMs, fire);
    this.jump(delayMs);
    return cancel;
  }
}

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
  const group = {
    id: 0,
    name: 'metadata',
    nodes: [1],
    replicas: new Map(),
  } as unknown as GroupOverview;
  const node = { node: { nodeId: 1, clientAddress: '' }, reply: {} } as NodeStatus;
  const overview = { groups: [group], nodes: [node] };
  const run = new ReplicaCheck({
    client: { takeHash: () => Promise.resolve({ index: 6 + ++hashesTaken }) },
    replicaHash: () =>
      Promise.resolve(
        ++polls > 5 ? { ...none, hash: 'abc', pending: false } : { ...none, ...pending(polls) },
      ),
    clock: new SkippingClock(),
    stallMsMax: 10,
    overview,
    fetchOverview: () => Promise.resolve(overview),
    checkReplica: () => Promise.reject(new Error('the metadata group has no hash tree')),
  });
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

describe('`quorate cluster check` with a replica that misses the index of the comparison', () => {
  const withinMs = 60_000;
  const index = 1000;
  const restoring = { restoring: true, appliedIndex: 0 };
  const current = { restoring: false, appliedIndex: index };

  /** The state of node 2 at one moment. */
  interface Moment {
    readonly replica?: Partial<GroupStatusMessage>;
    readonly isDown?: boolean;
    readonly hasLeft?: boolean;
    readonly isOverviewLost?: boolean;
  }

  /** Checks a shard on nodes 1 and 2. Node 2 has a scan only if it was current when the hash was taken. */
  async function checkShard(
    describeMoment: (nowMs: number) => Moment,
  ): Promise<GroupResult & { readonly hashesTaken: number; readonly tookMs: number }> {
    const clock = new SkippingClock();
    const now = (): Moment => describeMoment(clock.monotonicMs());
    let hashesTaken = 0;
    let hasScan = false;
    const buildOverview = (): ReplicaCheckOptions['overview'] => {
      const { replica, isDown, hasLeft } = now();
      const leader = { node: 1, status: { voters: hasLeft ? [1] : [1, 2] } };
      const replicas = new Map(replica && [[2, replica]]);
      const nodes = [1, 2].map((nodeId) => ({
        node: { nodeId, clientAddress: `node ${nodeId}` },
        ...(nodeId === 2 && isDown ? { error: 'does not answer' } : { reply: {}, error: '' }),
      }));
      const group = { id: 1, name: 'shard 1', leader, replicas } as unknown as GroupOverview;
      return { groups: [group], nodes: nodes as NodeStatus[] };
    };
    const root = { hash: 'abc', damage: '', damagedSlots: [], collections: 0 };
    const [result] = await new ReplicaCheck({
      clock,
      stallMsMax: withinMs,
      client: {
        takeHash: () => {
          hasScan = now().replica === current;
          return Promise.resolve({ index: index + hashesTaken++ });
        },
      },
      replicaHash: () => expect.fail('a shard has a hash tree'),
      overview: buildOverview(),
      fetchOverview: () =>
        now().isOverviewLost
          ? Promise.reject(new Error('no topology'))
          : Promise.resolve(buildOverview()),
      checkReplica: (node, { atIndex }) =>
        node === 1 || hasScan
          ? Promise.resolve({ appliedIndex: atIndex, readBytes: 0, nodes: [], root })
          : Promise.reject(invalid('has no scan')),
    }).checkAllGroups();
    return { ...(result ?? expect.fail('no result')), hashesTaken, tookMs: clock.monotonicMs() };
  }

  const listErrors = ({ replicas }: GroupResult): string[] => replicas.map(({ error }) => error);

  for (const [what, before] of [
    ['has installed its snapshot', { replica: restoring }],
    ['is open', {}],
  ] as const)
    it(`compares the shard again once the replica ${what}`, async () => {
      const result = await checkShard((nowMs) => (nowMs < 50_000 ? before : { replica: current }));
      expect(listErrors(result)).to.deep.equal(['', '']);
      expect(result).to.include({ index: index + 1, hashesTaken: 2 });
    });

  it('waits longer than --within while the replica applies its log', async () => {
    const result = await checkShard((nowMs) => ({
      replica: nowMs < 3 * withinMs ? { restoring: false, appliedIndex: nowMs >> 10 } : current,
    }));
    expect(listErrors(result)).to.deep.equal(['', '']);
  });

  it('gives up after --within, without reading the other replicas again', async () => {
    const result = await checkShard(() => ({ replica: restoring }));
    expect(listErrors(result)[1]).to.contain('rebuilt from a snapshot: raise --within');
    expect(result.hashesTaken).to.equal(1);
    expect(result.tookMs).to.be.within(withinMs, withinMs + 1000);
  });

  for (const [what, later, errors] of [
    ['the replica has left the shard', { hasLeft: true }, ['']],
    ['its node is down', { isDown: true }, ['', 'does not answer']],
    ['the topology is unavailable', { isOverviewLost: true }, ['', 'has no scan']],
    ['it is unreadable', { replica: { ...restoring, readFailure: 'bad' } }, ['', 'has no scan']],
  ] as const)
    it(`stops waiting once ${what}`, async () => {
      const result = await checkShard((nowMs) => (nowMs < 1000 ? { replica: restoring } : later));
      expect(listErrors(result)).to.deep.equal(errors);
      expect(result.tookMs).to.be.below(2000);
    });
});
