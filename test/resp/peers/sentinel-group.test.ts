import { expect } from 'chai';
import { peerTimeoutMs } from '../../../src/resp/peers/peer-calls.js';
import { pollIntervalMs, SentinelGroup } from '../../../src/resp/peers/sentinel-group.js';
import { PeerNetwork } from '../support/peer-network.js';

describe('the Sentinel ports of a cluster', () => {
  let network: PeerNetwork;
  let servingSinceMs: Map<number, number>;
  let events: string[];

  const getGroup = (id: number): SentinelGroup => network.node(id).peers.sentinel ?? expect.fail();
  const listMasters = (...ids: readonly number[]): readonly (number | 'down')[] =>
    ids
      .map((id) => getGroup(id).describeMaster())
      .map(({ node, isDown }) => (isDown ? 'down' : node));

  async function start(node: number, sinceMs: number): Promise<void> {
    await network.start([node]);
    servingSinceMs.set(node, sinceMs);
    const { peers } = network.node(node);
    peers.sentinel = new SentinelGroup({
      own: {
        masterName: 'mymaster',
        get servingSinceMs() {
          return servingSinceMs.get(node);
        },
        describeMaster: () => ({
          host: `n${node}`,
          port: 6379,
          node,
          isDown: !servingSinceMs.has(node),
        }),
        listOtherSentinels: () => [],
        listReplicas: () => [],
        describeReplication: () =>
          network.readers.has(node)
            ? { kind: 'replica', master: undefined }
            : { kind: 'master', replicas: [] },
        getRunId: String,
      },
      calls: peers.calls,
      broker: {
        deliverSentinelEvent: (channel, text, port) =>
          events.push(`${port} ${node}: ${channel} ${text}`),
      },
      getAddress: () => ({ host: `n${node}`, port: 26_379 }),
    });
    peers.sentinel.start();
  }

  beforeEach(async () => {
    [network, servingSinceMs, events] = [new PeerNetwork(), new Map<number, number>(), []];
    for (const [node, sinceMs] of [
      [1, 30],
      [2, 10],
      [3, 10],
    ] as const)
      await start(node, sinceMs);
    // This node has no Sentinel port.
    await network.start([4]);
    await network.advance(2 * pollIntervalMs);
  });
  afterEach(() => network.close());

  it('all name the node that has been serving longest, and list each other', () => {
    expect(listMasters(1, 2, 3)).to.eql([2, 2, 2]);
    expect(getGroup(1).describeMaster()).to.include({ host: 'n2', port: 6379 });
    expect(getGroup(1).listOtherSentinels()).to.have.deep.members(
      [2, 3].map((node) => ({ host: `n${node}`, port: 26_379, node, isDown: false })),
    );
    expect(events).to.eql([]);
  });

  it('switch once when the master dies, and not again when it returns', async () => {
    getGroup(2).close();
    await network.kill(2);
    await network.advance(2 * pollIntervalMs);
    expect(listMasters(1, 3)).to.eql([3, 3]);
    await start(2, 40);
    expect(listMasters(2)).to.eql(['down']);
    await network.advance(6 * pollIntervalMs);
    expect(listMasters(1, 2, 3)).to.eql([3, 3, 3]);
    expect(events).to.have.members(
      [1, 3].map((id) => `sentinel ${id}: +switch-master mymaster n2 6379 n3 6379`),
    );
  });

  it('leave a master that hangs or is cut off', async () => {
    network.pause(2);
    await network.advance(peerTimeoutMs + 2 * pollIntervalMs);
    expect(listMasters(1, 3)).to.eql([3, 3]);
    servingSinceMs.delete(3);
    await network.advance(2 * pollIntervalMs);
    expect(listMasters(1, 3)).to.eql([1, 'down']);
  });

  it('D677: never name a read replica, even if it has been serving longest', async () => {
    network.readers.add(5);
    await start(5, 1);
    await network.advance(2 * pollIntervalMs);
    expect(listMasters(1, 2, 3, 5)).to.eql([2, 2, 2, 2]);
  });
});
