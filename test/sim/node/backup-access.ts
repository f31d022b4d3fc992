/** Connects the backup code to a simulated cluster. */
import type { ClusterAccess } from '../../../src/backup/cut/cut.js';
import type { Cut, SlotSource } from '../../../src/backup/cut/slot-source.js';
import { Unhealthy } from '../../../src/cli/output.js';
import { KvError } from '../../../src/runtime/errors.js';
import type { SimRandom } from '../random.js';
import type { ClientCalls } from './clients/client-calls.js';
import type { NodeOperator } from './node-operator.js';
import { addressOf, type NodeWorld } from './sim-node.js';

/** Lets a backup reach the simulated nodes through a client's connections. */
export function createClusterAccess(
  world: NodeWorld,
  operator: NodeOperator,
  calls: ClientCalls,
  random: SimRandom,
): ClusterAccess {
  return {
    findLeaders: () => Promise.resolve(findLeaders(world, operator)),
    callNode: async (address, called, request, { timeoutMs }) => {
      const bytes = called.request.encode(request);
      const reply = await calls.attempt(address, called.path, bytes, timeoutMs);
      return called.reply.decode(Buffer.from(reply));
    },
    sleep: (ms) => calls.pause(ms),
    startInterval: (ms, run) => calls.life.every(ms, run),
    wallMs: () => Math.floor(calls.life.wallMs()),
    random: () => random.between(0, 1),
  };
}

/** Returns true for the errors with which a backup may fail while the cluster has faults. */
export function isBackupRefusal(error: unknown): error is Error {
  return error instanceof Unhealthy || (error instanceof KvError && error.code === 'KV_DISK_FULL');
}

function findLeaders(
  world: NodeWorld,
  { topology }: NodeOperator,
): Awaited<ReturnType<ClusterAccess['findLeaders']>> {
  const leaders = new Map<number, string>();
  for (const { id } of topology.shards) {
    const node = world.nodes.find(({ port }) => port?.components.shards.get(id)?.group.isLeader);
    if (node === undefined) throw new Unhealthy(`shard ${id} has no leader`);
    leaders.set(id, addressOf(node.host));
  }
  return { clusterId: 'sim', identity: 'sim/1', leaders };
}

export async function joinChunks(chunks: AsyncIterable<Uint8Array>): Promise<Buffer> {
  const all: Uint8Array[] = [];
  for await (const chunk of chunks) all.push(chunk);
  return Buffer.concat(all);
}

/** Reads all slots once, and returns a cut that serves whole slots from memory. */
export async function fetchSlots(cut: Cut): Promise<Cut> {
  const sources: SlotSource[] = [];
  for (const source of cut.sources) {
    const records = await joinChunks(source.readChunks());
    sources.push({
      metadata: source.metadata,
      readChunks: async function* () {
        yield await Promise.resolve(records);
      },
    });
  }
  return { ...cut, sources };
}
