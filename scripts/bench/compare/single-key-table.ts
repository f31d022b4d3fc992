/**
 * The microbenchmark of the gRPC comparisons: h2load sends one key to the leader of one shard. It
 * measures the protocol and the Raft log, without forwarding and without reads from disk.
 */
import { runRpcLoad } from '../load/h2load.js';
import { cycleKeys, enumerateKeys, limitDuration } from '../load/key-space.js';
import type { LoadStats } from '../load/load-stats.js';
import { runPipelineLoad } from '../load/pipeline-load.js';
import type { ComparedStore } from '../stores/compared-store.js';
import { runByDuration, type Workload } from './rounds.js';
import type { ComparisonTable } from './tables.js';

interface SingleKeyCase {
  readonly operation: 'put' | 'get';
  readonly connections: number;
  /** Requests in flight on each connection. */
  readonly streams: number;
  /** Number of keys, each with its own h2load process. Default: 1. */
  readonly keyCount?: number;
}

const singleKeyCases: readonly SingleKeyCase[] = [
  { operation: 'put', connections: 1, streams: 1 },
  { operation: 'put', connections: 64, streams: 1 },
  { operation: 'put', connections: 64, streams: 16 },
  { operation: 'put', connections: 64, streams: 16, keyCount: 8 },
  { operation: 'put', connections: 1000, streams: 1 },
  { operation: 'get', connections: 1, streams: 1 },
  { operation: 'get', connections: 64, streams: 1 },
  { operation: 'get', connections: 64, streams: 16 },
  { operation: 'get', connections: 1000, streams: 1 },
];

const putValue = Buffer.alloc(256, 'v');
/** Number of requests in a workload's first run, whose rate is not yet known. */
const firstCallCount = 1000;

/** Sends about `wantedCalls` requests, and checks that puts were applied and gets had a value. */
async function runSingleKeyCase(
  store: ComparedStore,
  { operation, connections, streams, keyCount = 1 }: SingleKeyCase,
  wantedCalls: number,
): Promise<LoadStats> {
  // Each of these 16-byte keys is in a different slot.
  const keys = Array.from({ length: keyCount }, (_, n) => Buffer.from(`single-key-0000${n}`));
  const calls = Math.ceil(wantedCalls / connections) * connections;
  const puts = {
    addresses: store.addresses.slice(0, 1),
    path: store.putPath,
    bodies: keys.map((key) => store.encodePutRequest(key, putValue)),
  };
  // The client library must not create the keys: closing its session would advance the slot's
  // revision counter, which `countAppliedPuts` would count as a put.
  await runRpcLoad({ ...puts, calls: keyCount, connections: keyCount, streams: 1 });
  const isPut = operation === 'put';
  const requests = isPut
    ? puts
    : { ...puts, path: store.getPath, bodies: keys.map((key) => store.encodeGetRequest(key)) };
  const appliedBefore = await store.countAppliedPuts(keys);
  const { replyBytes, ...stats } = await runRpcLoad({ ...requests, calls, connections, streams });
  const applied = (await store.countAppliedPuts(keys)) - appliedBefore;
  if (applied !== (isPut ? calls : 0))
    throw new Error(`${calls} calls were answered, and ${applied} puts were applied`);
  if (!isPut && replyBytes < calls * putValue.byteLength)
    throw new Error(`${calls} gets returned ${replyBytes} bytes: values are missing`);
  return { ...stats, operations: calls, failures: 0 };
}

function buildSingleKeyWorkload(loadCase: SingleKeyCase): Workload<ComparedStore> {
  const { operation, connections, streams, keyCount } = loadCase;
  const keys = keyCount === undefined ? 'one key' : `${keyCount} keys`;
  return {
    name: `micro: ${keys} ${operation} ${connections} x ${streams}`,
    codePath: operation,
    run: runByDuration(firstCallCount, (store, calls) => runSingleKeyCase(store, loadCase, calls)),
  };
}

const pipelineKeyCount = 100_000;

/**
 * Sends batches on the streaming Pipeline RPC. etcd cannot batch independent operations, so it runs
 * its fastest unary case instead.
 */
function buildPipelineWorkload(operation: 'put' | 'get'): Workload<ComparedStore> {
  const unary = buildSingleKeyWorkload({ operation, connections: 64, streams: 16 });
  const loadedStores = new WeakSet<ComparedStore>();
  return {
    name: `micro: Pipeline ${operation}`,
    codePath: `Pipeline ${operation}`,
    run: async (store, seconds) => {
      if (store.library === undefined) return unary.run(store, seconds);
      const addresses = store.addresses.slice(0, 1);
      if (!loadedStores.has(store)) {
        await runPipelineLoad({
          addresses,
          operation: 'put',
          nextKey: enumerateKeys(pipelineKeyCount),
        });
        loadedStores.add(store);
      }
      const pickRandomKey = (): number => Math.floor(Math.random() * pipelineKeyCount);
      const keys = operation === 'put' ? cycleKeys(pipelineKeyCount) : pickRandomKey;
      return runPipelineLoad({ addresses, operation, nextKey: limitDuration(keys, seconds) });
    },
  };
}

export function buildSingleKeyTable(): ComparisonTable<ComparedStore> {
  const batches = (['put', 'get'] as const).map(buildPipelineWorkload);
  return {
    title: 'Microbenchmark: one shard, connections only to the leader',
    shards: 1,
    workloads: [...singleKeyCases.map(buildSingleKeyWorkload), ...batches],
  };
}
