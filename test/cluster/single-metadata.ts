/** A real `MetadataService` with one member, on a manual clock and a simulated disk. */
import { nodeId, replicaId } from '../../raft/index.js';
import { MemoryEngine, RaftLog } from '../../storage/index.js';
import { servingClusterLevel } from '../../src/config/level.js';
import { MetadataService } from '../../src/cluster/metadata-service.js';
import { Host } from '../../src/group/host.js';
import { MemoryNetwork } from '../transport/memory-transport.js';
import { quickRaft, smallLimits, tickMs } from '../group/cluster.js';
import { SimulatedDisk } from '../storage/raft-log/simulated-disk.js';
import { ManualClock } from '../support/manual-clock.js';

const clock = new ManualClock();

/** Creates a single-member metadata group of the given generation, led by node 1. */
export async function metadataOf(
  generation: number,
): Promise<{ metadata: MetadataService; host: Host }> {
  const fail = (error: Error): void => {
    throw error;
  };
  const engine = new MemoryEngine();
  const sizes = { segmentBytes: 65_536, tailBytesMax: 65_536, heldSegmentsMax: 4 };
  const log = await RaftLog.open(
    { directory: '/raft', ...sizes, onFailure: fail },
    {
      disk: new SimulatedDisk().mount(),
      schedule: (run) => {
        clock.atEndOfTick(run);
      },
    },
  );
  const host = new Host({
    node: nodeId(1),
    log,
    engine,
    transport: new MemoryNetwork({ clock }).attach(nodeId(1)),
    clock,
    tickMs,
    raft: quickRaft,
    limits: smallLimits,
    logLine: () => undefined,
    seed: 1,
    onFatal: fail,
  });
  const metadata = new MetadataService({
    host,
    engine,
    getClientAddress: () => '',
    getNodeLevel: () => servingClusterLevel,
    hasTls: false,
    onTopology: () => undefined,
  });
  const founders = [{ replica: replicaId(1), node: nodeId(1) }];
  await metadata.open(replicaId(1), founders, generation);
  await host.start();
  for (let ticks = 0; !metadata.isLeader; ticks++) {
    if (ticks > 200) throw new Error('nobody leads');
    await tick();
  }
  return { metadata, host };
}

async function tick(): Promise<void> {
  clock.jump(tickMs);
  await clock.settle();
}

export async function outcomeOf<T>(promise: Promise<T>): Promise<T> {
  promise.catch(() => undefined);
  for (let ticks = 0; ticks < 20; ticks++) await tick();
  return promise;
}
