/**
 * The main tables of the gRPC comparisons, with the load that users bring: many keys, several
 * shards, and connections to all nodes.
 */
import { buildKey, limitDuration, type KeySource } from '../load/key-space.js';
import { runLibraryLoad } from '../load/library-load.js';
import type { LoadStats } from '../load/load-stats.js';
import { runUnaryLoad } from '../load/unary-load.js';
import type { ComparedStore } from '../stores/compared-store.js';
import type { Target, Workload } from './rounds.js';
import type { ComparisonTable } from './tables.js';

interface ManyKeyCase {
  /** A put writes a new key. An overwrite or a get picks one of the loaded keys at random. */
  readonly operation: 'put' | 'overwrite' | 'get';
  /**
   * Says where requests go. `library` uses Quorate's client library with as many operations in
   * flight, or else connections to the leader. `follower` uses only keys that the node must forward.
   */
  readonly route: 'all nodes' | 'library' | 'follower';
  readonly connections: number;
  /** Requests in flight on each connection. */
  readonly streams: number;
  /** The target against etcd. */
  readonly target?: Target;
}

const targetRate = (required: number, goal: number): Target => ({ figure: 'rate', required, goal });
const targetP99 = (required: number, goal: number): Target => ({ figure: 'p99', required, goal });
const allNodes = { route: 'all nodes', connections: 64 } as const;
const library = { route: 'library', streams: 16 } as const;

const fourShardCases: readonly ManyKeyCase[] = [
  { ...allNodes, operation: 'put', streams: 1, target: targetRate(1.1, 1.5) },
  { ...allNodes, operation: 'put', streams: 16, target: targetRate(1.5, 2.5) },
  { route: 'follower', operation: 'put', connections: 1, streams: 1, target: targetRate(0.9, 1.1) },
  { ...allNodes, operation: 'put', connections: 1000, streams: 1, target: targetP99(1.5, 1) },
  { ...allNodes, operation: 'overwrite', streams: 16 },
  { ...allNodes, operation: 'get', streams: 1 },
  { ...allNodes, operation: 'get', streams: 16 },
  { ...library, operation: 'get', connections: 64 },
  // These come last, because their sessions expire a minute later, which would slow other cases.
  { ...library, operation: 'put', connections: 4, target: targetRate(1.5, 3) },
  { ...library, operation: 'put', connections: 64, target: targetRate(1.5, 3) },
];

const eightShardCases: readonly ManyKeyCase[] = [
  { ...allNodes, operation: 'put', streams: 1 },
  { ...allNodes, operation: 'put', streams: 16 },
  { ...allNodes, operation: 'get', streams: 16 },
];

/** One in this many new keys is read back after a round. */
const readBackInterval = 200;

function formatCaseName({ operation, route, connections, streams }: ManyKeyCase): string {
  if (route === 'library') return `library ${operation} ${connections * streams}`;
  return `${route === 'follower' ? 'follower ' : ''}${operation} ${connections} x ${streams}`;
}

const nameCodePath = ({ operation, route }: ManyKeyCase): string =>
  `${route === 'library' ? 'library' : 'unary'} ${operation === 'get' ? 'get' : 'put'}`;

function sendRequests(
  store: ComparedStore,
  { operation: kind, route, connections, streams }: ManyKeyCase,
  addresses: readonly string[],
  nextKey: KeySource,
): Promise<LoadStats> {
  const operation = kind === 'get' ? 'get' : 'put';
  if (route === 'library' && store.library !== undefined)
    return runLibraryLoad(store.library, { operation, inFlight: connections * streams, nextKey });
  const method =
    operation === 'put'
      ? { path: store.putPath, encodeRequest: store.encodePutRequest }
      : { path: store.getPath, encodeRequest: store.encodeGetRequest };
  return runUnaryLoad({ ...method, addresses, operation, connections, streams, nextKey });
}

/** Runs the cases of one table, and hands out key numbers that no store of the table has seen. */
export class ManyKeyLoad {
  private readonly loadedKeyCount: number;
  private nextNewKey: number;

  constructor(loadedKeyCount: number) {
    this.loadedKeyCount = loadedKeyCount;
    this.nextNewKey = loadedKeyCount;
  }

  async run(store: ComparedStore, loadCase: ManyKeyCase, seconds: number): Promise<LoadStats> {
    const { route, operation } = loadCase;
    const follower = route === 'follower' ? await store.findFollower() : undefined;
    const direct = route === 'library' ? store.addresses.slice(0, 1) : store.addresses;
    const addresses = follower === undefined ? direct : [follower.address];
    const send = (source: KeySource): Promise<LoadStats> =>
      sendRequests(store, loadCase, addresses, limitDuration(source, seconds));
    if (operation !== 'put') return send(() => Math.floor(Math.random() * this.loadedKeyCount));

    const insertsBefore = await store.countInserts();
    const samples: number[] = [];
    let sent = 0;
    const stats = await send(() => {
      while (follower?.forwardsKey(buildKey(this.nextNewKey)) === false) this.nextNewKey++;
      if (sent++ % readBackInterval === 0) samples.push(this.nextNewKey);
      return this.nextNewKey++;
    });
    await verifyInserts(store, stats, (await store.countInserts()) - insertsBefore, samples);
    return stats;
  }
}

/** Checks that the store has applied each acknowledged put, and reads the sampled keys back. */
async function verifyInserts(
  store: ComparedStore,
  { operations, failures }: LoadStats,
  inserts: number,
  samples: number[],
): Promise<void> {
  // A failed put may or may not have been applied.
  if (inserts < operations || inserts > operations + failures)
    throw new Error(`${operations} puts were acknowledged, but ${inserts} were applied`);
  if (failures > 0) return;
  const gets = { ...allNodes, operation: 'get', connections: 1, streams: 16 } as const;
  const readBack = await sendRequests(store, gets, store.addresses, () => samples.pop());
  if (readBack.failures > 0) throw new Error(`${readBack.failures} new keys could not be read`);
}

export function buildManyKeyTables(keyCount: number): readonly ComparisonTable<ComparedStore>[] {
  return [
    { shards: 4, prefix: '', cases: fourShardCases },
    { shards: 8, prefix: '8 shards: ', cases: eightShardCases },
  ].map(({ shards, prefix, cases }) => {
    const load = new ManyKeyLoad(keyCount);
    return {
      title: `${keyCount.toLocaleString('en')} keys, ${shards} shards, connections to all nodes`,
      shards,
      prepare: (store) => store.loadKeys(keyCount),
      workloads: cases.map((loadCase): Workload<ComparedStore> => ({
        name: prefix + formatCaseName(loadCase),
        target: loadCase.target,
        codePath: nameCodePath(loadCase),
        run: (store, seconds) => load.run(store, loadCase, seconds),
      })),
    };
  });
}
