import { expect } from 'chai';
import { nodeId, type GroupId } from '../../raft/index.js';
import { MemoryEngine, RaftLog } from '../../storage/index.js';
import { LocalShards } from '../../src/cluster/local-shards.js';
import type { Group } from '../../src/group/group.js';
import { Host } from '../../src/group/host.js';
import type { GroupOptions } from '../../src/group/open-replica.js';
import type { Topology } from '../../src/meta/topology/topology.js';
import { silentLog } from '../../src/observe/log.js';
import { MemoryNetwork } from '../transport/memory-transport.js';
import { quickRaft, tickMs } from '../group/cluster.js';
import { clusterOf } from '../meta/clusters.js';
import { SimulatedDisk } from '../storage/raft-log/simulated-disk.js';
import { ManualClock } from '../support/manual-clock.js';
import { HistoryRing } from '../../src/shard/history/history-ring.js';

class CountingHost extends Host {
  readonly opened: GroupId[] = [];

  override addGroup<R>(options: GroupOptions<R>): Promise<Group<R>> {
    this.opened.push(options.id);
    return super.addGroup(options);
  }
}

/** One node with a replica of every shard, and no metadata group. */
class LoneNode {
  readonly clock = new ManualClock();
  readonly disk = new SimulatedDisk();
  readonly engine = new MemoryEngine();
  private readonly network = new MemoryNetwork({ clock: this.clock });
  fatal: Error | undefined;

  async open(): Promise<{ log: RaftLog; host: CountingHost; shards: LocalShards }> {
    const { clock, engine } = this;
    const node = nodeId(1);
    const onFatal = (error: Error): void => {
      this.fatal ??= error;
    };
    const sizes = { segmentBytes: 65_536, tailBytesMax: 65_536, heldSegmentsMax: 4 };
    const log = await RaftLog.open(
      { directory: '/raft', ...sizes, onFailure: onFatal },
      {
        disk: this.disk.mount(),
        schedule: (run) => {
          clock.atEndOfTick(run);
        },
      },
    );
    const host = new CountingHost({
      node,
      log,
      engine,
      transport: this.network.attach(node),
      clock,
      tickMs,
      raft: { ...quickRaft, quietTicks: 0 },
      limits: { proposalsMax: 10, readsMax: 10, durableMarkBytes: 2048, logKeptBytes: 2048 },
      logLine: silentLog,
      seed: 1,
      onFatal,
    });
    const open = (): Promise<never> => Promise.reject(new Error('there is no metadata group'));
    const shards = new LocalShards({
      historyRing: new HistoryRing(0),
      node,
      host,
      engine,
      clock,
      log: silentLog,
      onFatal,
      isConnected: () => true,
      isDiskFull: () => false,
      fetchReplicas: () => Promise.resolve([]),
      metadata: { open, detach: () => undefined },
      onOwner: () => undefined,
    });
    return { log, host, shards };
  }

  async settle(): Promise<void> {
    for (let n = 0; n < 50; n++) {
      this.clock.jump(tickMs);
      await this.clock.settle();
    }
  }
}

describe('a node that reopens its replicas', () => {
  it('opens no replica twice if a topology update arrives meanwhile', async () => {
    const node = new LoneNode();
    const topology: Topology = {
      ...clusterOf(1, { shards: 5, replication: 1 }),
      metadata: [],
    };
    const first = await node.open();
    first.shards.applyTopology(topology);
    await node.settle();
    expect(first.host.opened).to.have.lengthOf(5);
    first.shards.close();
    await first.host.close();
    await first.log.close();

    const { log, host, shards } = await node.open();
    const recovering = shards.recover(log.recovered);
    // The metadata group is opened first, so it has already applied this topology.
    shards.applyTopology(topology);
    await recovering;
    await node.settle();
    expect(host.opened).to.deep.equal([1, 2, 3, 4, 5]);
    expect(node.fatal).to.equal(undefined);
    shards.close();
    await host.close();
    await log.close();
  });
});
