/**
 * `npm run bench -- --only layouts` compares two layouts of Quorate, `auto` and eight shards, with
 * etcd, Kvrocks and Redis. Each store is loaded once, and all stores of a case share its rounds.
 */
import { installPackages } from '../../application-programs.js';
import { limitDuration, valueBytes } from '../load/key-space.js';
import { runRedisBenchmark, type RespServer } from '../load/redis-benchmark.js';
import { buildRedisKey, loadRedisKeys, writeRedisKey } from '../load/redis-keys.js';
import { runUnaryLoad } from '../load/unary-load.js';
import { takePeakRssMiB, waitUntilIdle } from '../process-figures.js';
import { printVersion, requirePrograms } from '../required-programs.js';
import { withSystem, type ComparedStore, type ComparedSystem } from '../stores/compared-store.js';
import { startDefaultCluster, type DefaultCluster } from '../stores/default-cluster.js';
import { requireEtcd, startEtcd } from '../stores/etcd-cluster.js';
import { requireKvrocks, startKvrocks, startRedis } from '../stores/redis-server.js';
import { runQueueLoad } from './job-queue.js';
import { ManyKeyLoad } from './many-key-tables.js';
import {
  describeRun,
  runByDuration,
  scaleKeyCount,
  selectWorkloads,
  type ComparisonOptions,
  type Workload,
} from './rounds.js';
import {
  createClusterRow,
  createRow,
  printProgress,
  StoreTable,
  type AimedCase,
} from './store-table.js';

interface LayoutOptions extends ComparisonOptions {
  readonly steps: readonly string[] | undefined;
}

/** The number of requests in the first run of a Redis case, whose rate is not yet known. */
const firstCallCount = 1600;
const compactionTimeoutMs = 30_000;
const queueAim = 0.5;
const queueCases = [
  { name: 'BullMQ', usesAllNodes: false },
  { name: 'BullMQ at all nodes', usesAllNodes: true },
];

function buildGrpcCases(keyCount: number): readonly AimedCase<ComparedStore>[] {
  const newKeys = new ManyKeyLoad(keyCount);
  const buildPut = (streams: number, route: 'follower' | 'all nodes'): Workload<ComparedStore> => ({
    name: `put 64 x ${streams}${route === 'follower' ? '' : ' at all nodes'}`,
    codePath: 'unary put',
    run: (store, seconds) =>
      newKeys.run(store, { operation: 'put', route, connections: 64, streams }, seconds),
  });
  const buildGet = (streams: number): Workload<ComparedStore> => ({
    name: `get 64 x ${streams}`,
    codePath: 'unary get',
    run: async (store, seconds) =>
      runUnaryLoad({
        addresses: [(await store.findFollower()).address],
        operation: 'get',
        path: store.getPath,
        encodeRequest: store.encodeGetRequest,
        writeKey: writeRedisKey,
        connections: 64,
        streams,
        nextKey: limitDuration(() => Math.floor(Math.random() * keyCount), seconds),
      }),
  });
  // The first put warms up all nodes, and the batched gets fill the caches fastest.
  return [
    { ...buildPut(16, 'all nodes'), aim: 2 },
    { ...buildPut(1, 'all nodes'), aim: 1.3 },
    { ...buildPut(16, 'follower'), aim: 2 },
    { ...buildPut(1, 'follower'), aim: 1.3 },
    buildGet(16),
    buildGet(1),
  ];
}

function buildRedisCases(keyRange: number): readonly AimedCase<RespServer>[] {
  const build = (
    codePath: string,
    command: string,
    depth = 1,
  ): Omit<Workload<RespServer>, 'name'> => {
    const [name = '', ...args] = command.split(' ');
    const test = { name, ...(args.length > 0 && { args }), keyRange, depth, prefersCluster: false };
    return {
      codePath,
      run: runByDuration(firstCallCount, (server, calls) =>
        runRedisBenchmark(server, { ...test, calls }),
      ),
    };
  };
  const pair = ` key:__rand_int__ ${'v'.repeat(valueBytes)}`;
  return [
    { name: 'SET', aim: 0.6, ...build('set', 'set') },
    { name: 'GET', ...build('get', 'get') },
    { name: 'SET -P 16', aim: 1, ...build('several keys', 'set', 16) },
    { name: 'MSET of 10 keys', aim: 0.35, ...build('several keys', `mset${pair.repeat(10)}`) },
    { name: 'HSET', aim: 0.35, ...build('hash', 'hset hash:__rand_int__ field __rand_int__') },
  ];
}

class LayoutComparison {
  private readonly table: StoreTable;
  private readonly options: LayoutOptions;
  private readonly clusters: ReadonlyMap<string, DefaultCluster>;

  constructor(options: LayoutOptions, clusters: ReadonlyMap<string, DefaultCluster>) {
    this.table = new StoreTable(options);
    this.options = options;
    this.clusters = clusters;
  }

  async loadClusters(): Promise<void> {
    for (const [name, cluster] of this.clusters)
      await this.loadStore(name, cluster, (count) => cluster.loadKeys(count));
  }

  async compareWithEtcd(cases: readonly AimedCase<ComparedStore>[]): Promise<void> {
    if (cases.length === 0) return;
    const start = async (directory: string): Promise<ComparedStore> => ({
      ...(await startEtcd(directory, buildRedisKey)),
      startsWarm: true,
    });
    await withSystem(start, async (etcd) => {
      await this.loadStore('etcd', etcd, (count) => etcd.loadKeys(count));
      for (const load of cases) {
        const bases = [createRow('etcd', etcd, load)];
        const rows = [...this.clusters].map((each) => createClusterRow(...each, load, bases));
        await this.table.measureCase(load.name, [...bases, ...rows]);
      }
    });
  }

  async compareWithRedis(
    redis: RespServer,
    cases: readonly AimedCase<RespServer>[],
  ): Promise<void> {
    if (cases.length === 0) return;
    await withSystem(startKvrocks, async (kvrocks) => {
      const servers = Object.entries({ Kvrocks: kvrocks, Redis: redis });
      for (const [name, server] of servers)
        await this.loadStore(name, server, (count) => loadRedisKeys(server.port, count));
      for (const load of cases) {
        const bases = servers.map((each) => createRow(...each, load));
        const rows = [...this.clusters].map((each) => createClusterRow(...each, load, bases));
        await this.table.measureCase(load.name, [...bases, ...rows]);
      }
    });
  }

  /** Only on several shards does database 0 need coordinators, which compete if workers use all nodes. */
  async compareQueues(
    redis: RespServer,
    { name, usesAllNodes }: (typeof queueCases)[number],
  ): Promise<void> {
    const buildLoad = (database: number, otherPorts: readonly number[]): Workload<RespServer> => ({
      name,
      codePath: 'queue',
      run: (server, seconds) => runQueueLoad({ ...server, otherPorts }, seconds, database),
    });
    const bases = usesAllNodes ? [] : [createRow('Redis', redis, buildLoad(0, []))];
    const rows = [...this.clusters].flatMap(([layout, cluster]) => {
      if (layout === 'auto')
        return usesAllNodes
          ? []
          : [createClusterRow('auto, db 0', cluster, buildLoad(0, []), bases)];
      const ports = usesAllNodes ? cluster.otherPorts : [];
      const oneSlot = createClusterRow(`${layout}, db 1`, cluster, buildLoad(1, ports), bases);
      const load = { ...buildLoad(0, ports), aim: queueAim };
      return [createClusterRow(`${layout}, db 0`, cluster, load, [oneSlot, ...bases]), oneSlot];
    });
    await this.table.measureCase(name, [...bases, ...rows]);
  }

  print(): void {
    this.table.print();
    for (const [name, { pids }] of this.clusters) {
      const peakMiB = Math.max(...pids.map(takePeakRssMiB));
      console.log(`Peak memory of a node with ${name}: ${peakMiB.toFixed(0)} MiB.`);
    }
  }

  private async loadStore(
    name: string,
    { pids }: ComparedSystem,
    loadKeys: (count: number) => Promise<void>,
  ): Promise<void> {
    printProgress(`loading ${name}`);
    await loadKeys(scaleKeyCount(this.options));
    await waitUntilIdle(pids, compactionTimeoutMs);
    printProgress(`loaded ${name}`);
  }
}

export async function compareLayouts(options: LayoutOptions): Promise<void> {
  const keyCount = scaleKeyCount(options);
  const [grpcCases, redisCases] = [buildGrpcCases(keyCount), buildRedisCases(keyCount)];
  const all = [...grpcCases, ...redisCases, ...queueCases];
  const selected = new Set<object>(selectWorkloads(all, options.steps?.join(), '--steps'));
  const isSelected = (each: object): boolean => selected.has(each);
  requirePrograms({ 'redis-server': 'redis-server', 'redis-benchmark': 'redis-tools' });
  printVersion('redis-server');
  if (grpcCases.some(isSelected)) requireEtcd();
  if (redisCases.some(isSelected)) requireKvrocks();
  if (queueCases.some(isSelected)) installPackages();
  console.log(describeRun(options));
  console.log('Clients of Quorate and etcd use one follower, unless a case says "at all nodes".');

  const withCluster = (
    shards: number | 'auto',
    use: (cluster: DefaultCluster) => Promise<void>,
  ): Promise<void> => withSystem((directory) => startDefaultCluster(directory, shards), use);
  await withCluster('auto', (auto) =>
    withCluster(8, async (eight) => {
      const clusters = new Map(Object.entries({ auto, '8 shards': eight }));
      const comparison = new LayoutComparison(options, clusters);
      await comparison.loadClusters();
      // The gets check the loaded values, so they must run before SET overwrites them.
      await comparison.compareWithEtcd(grpcCases.filter(isSelected));
      await withSystem(startRedis, async (redis) => {
        await comparison.compareWithRedis(redis, redisCases.filter(isSelected));
        for (const each of queueCases.filter(isSelected))
          await comparison.compareQueues(redis, each);
      });
      comparison.print();
    }),
  );
}
