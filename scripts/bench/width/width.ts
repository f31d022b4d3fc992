/**
 * `npm run bench -- --only width` times each feature through each interface, beside the nearest other
 * store. Every store starts once, and the stores of a case take turns, as in `compare/rounds.ts`.
 */
import { join } from 'node:path';
import type { CommitBuild } from '../../../jepsen/build-commit.js';
import { systemClock } from '../../../src/runtime/clock.js';
import { withTimeout } from '../../../src/runtime/waits.js';
import { projectRoot } from '../../project-root.js';
import { orderSides, selectWorkloads } from '../compare/rounds.js';
import { printProgress } from '../compare/store-table.js';
import type { ConnectedLoad, LoadStats } from '../load/load-stats.js';
import type { RespServer } from '../load/redis-benchmark.js';
import { buildRedisKey } from '../load/redis-keys.js';
import { sumCpuSeconds, waitUntilIdle } from '../process-figures.js';
import { isInstalled, printVersion, requirePrograms } from '../required-programs.js';
import { withSystem, type ComparedStore, type ComparedSystem } from '../stores/compared-store.js';
import { startDefaultCluster } from '../stores/default-cluster.js';
import { startEtcd } from '../stores/etcd-cluster.js';
import { startKvrocks, startRedis } from '../stores/redis-server.js';
import { listGrpcCases } from './grpc-cases.js';
import { listRedisCases, type Layout } from './redis-cases.js';
import type { Build, OpenLoad, WidthCase } from './width-case.js';
import {
  formatCase,
  formatHead,
  sortWorstFirst,
  type CaseResult,
  type Round,
} from './width-table.js';

interface WidthOptions extends Layout {
  readonly seconds: number;
  readonly turns: number;
  readonly steps: readonly string[] | undefined;
}

interface Commit {
  readonly name: string;
  readonly build: CommitBuild;
}

/** The stores of a run. One is undefined if no case needs it, or if it is not installed. */
interface Stores {
  readonly own: Build;
  readonly commit: Build | undefined;
  readonly etcd: ComparedStore | undefined;
  readonly kvrocks: RespServer | undefined;
  readonly redis: RespServer | undefined;
}

/** Quorate compiles its code while it runs, so it warms up for this many rounds before each case. */
const warmUpRounds = 2;
/** Before the first case of a code path, it warms up for this many rounds instead. */
const firstWarmUpRounds = 6;
/** The other stores warm up for this part of a round. */
const nativeWarmUpRounds = 0.3;
/** Background work that outlasts this wait runs on during the next store's round. */
const backgroundWorkTimeoutMs = 1000;
const idleWindowMs = 50;
/** A run fails if it ends this much later than it should. */
const runTimeoutMs = 60_000;

/** One store in one case. After a failure, which it reports, it takes no further turn. */
class Side {
  readonly name: string;
  readonly rounds: Round[] = [];
  private readonly pids: readonly number[];
  private readonly open: () => Promise<ConnectedLoad>;
  private load: ConnectedLoad | undefined;
  private hasFailed = false;

  constructor(name: string, pids: readonly number[], open: () => Promise<ConnectedLoad>) {
    this.name = name;
    this.pids = pids;
    this.open = open;
  }

  warmUp(seconds: number): Promise<void> {
    return this.useLoad(async (load) => {
      // A load that takes a number of requests learns its rate in the first run.
      for (const share of [0.2, 0.8]) await this.run(load, share * seconds);
    });
  }

  measureRound(seconds: number): Promise<void> {
    return this.useLoad(async (load) => {
      const readCpuSeconds = load.readCpuSeconds ?? ((): number => sumCpuSeconds(this.pids));
      const cpuBefore = readCpuSeconds();
      const { operations, seconds: tookSeconds } = await this.run(load, seconds);
      const cpuUs = ((readCpuSeconds() - cpuBefore) * 1e6) / operations;
      this.rounds.push({ perSecond: operations / tookSeconds, cpuUs });
    });
  }

  async close(): Promise<void> {
    await this.load?.close?.();
  }

  private async run(load: ConnectedLoad, seconds: number): Promise<LoadStats> {
    const stats = await withTimeout(
      systemClock,
      1000 * seconds + runTimeoutMs,
      load.run(seconds),
      () => Promise.reject<LoadStats>(new Error('the load is stuck')),
    );
    if (stats.failures > 0) printProgress(`${this.name} has refused ${stats.failures} requests`);
    await waitUntilIdle(this.pids, backgroundWorkTimeoutMs, idleWindowMs);
    return stats;
  }

  private async useLoad(use: (load: ConnectedLoad) => Promise<void>): Promise<void> {
    if (this.hasFailed) return;
    try {
      await use((this.load ??= await this.open()));
    } catch (error) {
      console.error(`The load on ${this.name} has failed:`, error);
      this.hasFailed = true;
      this.rounds.length = 0;
      process.exitCode = 1;
    }
  }
}

function listSides<Store extends ComparedSystem>(
  name: string,
  store: Store | undefined,
  open: OpenLoad<Store> | undefined,
): readonly Side[] {
  return store && open ? [new Side(name, store.pids, () => open(store))] : [];
}

async function measureCase(
  { name, durationFactor = 1, onQuorate, onEtcd, onKvrocks, onRedis, onNodeJs }: WidthCase,
  stores: Stores,
  options: WidthOptions & { readonly warmUpRounds: number },
): Promise<CaseResult> {
  const own = new Side('this build', stores.own.pids, () => onQuorate(stores.own));
  const [commit] = listSides('the commit', stores.commit, onQuorate);
  const rivals = [
    ...listSides('etcd', stores.etcd, onEtcd),
    ...listSides('Kvrocks', stores.kvrocks, onKvrocks),
    ...listSides('Redis', stores.redis, onRedis),
    ...(onNodeJs ? [new Side('Node.js', [], onNodeJs)] : []),
  ];
  const sides = [...rivals, own, ...(commit ? [commit] : [])];
  const seconds = options.seconds * durationFactor;
  for (const side of sides)
    await side.warmUp(
      seconds * (rivals.includes(side) ? nativeWarmUpRounds : options.warmUpRounds),
    );
  for (let turn = 0; turn < options.turns; turn++)
    for (const side of orderSides(sides, turn)) await side.measureRound(seconds);
  for (const side of sides) await side.close();
  return { name, own, rivals, commit };
}

/** Sets the exit code if an election or the autopilot has changed the layout that the run describes. */
async function checkLayout(build: Build | undefined, shards: number): Promise<void> {
  const { total = shards, led = 0 } = (await build?.countShards()) ?? {};
  if (total === shards && led === 0) return;
  console.error(`A cluster now has ${total} shards, of which the clients' node leads ${led}.`);
  process.exitCode = 1;
}

type Start<Store> = (directory: string) => Promise<Store>;

function withOptional<Store extends ComparedSystem>(
  start: Start<Store> | undefined,
  use: (store: Store | undefined) => Promise<void>,
): Promise<void> {
  return start === undefined ? use(undefined) : withSystem(start, use);
}

function withStores(
  cases: readonly WidthCase[],
  { shards }: Layout,
  commitBuild: CommitBuild | undefined,
  use: (stores: Stores) => Promise<void>,
): Promise<void> {
  const startBuild = (programs: CommitBuild): Start<Build> => {
    const options = { program: programs.server };
    return async (directory) => ({
      ...(await startDefaultCluster(directory, shards === 1 ? 'auto' : shards, options)),
      programs,
    });
  };
  const ifUsed = <Store>(
    program: string,
    load: keyof WidthCase,
    start: Start<Store>,
  ): Start<Store> | undefined => {
    if (!cases.some((each) => each[load] !== undefined)) return undefined;
    if (isInstalled(program)) printVersion(program);
    else console.log(`${program} is left out, because it is not on the PATH.`);
    return isInstalled(program) ? start : undefined;
  };
  const ownBuild = {
    server: join(projectRoot, 'dist/src/main.js'),
    client: join(projectRoot, 'dist/src/client/index.js'),
  };
  const etcdStart = ifUsed('etcd', 'onEtcd', (directory) => startEtcd(directory, buildRedisKey));
  return withSystem(startBuild(ownBuild), (own) =>
    withOptional(commitBuild && startBuild(commitBuild), (commit) =>
      withOptional(etcdStart, (etcd) =>
        withOptional(ifUsed('kvrocks', 'onKvrocks', startKvrocks), (kvrocks) =>
          withOptional(ifUsed('redis-server', 'onRedis', startRedis), (redis) =>
            use({ own, commit, etcd, kvrocks, redis }),
          ),
        ),
      ),
    ),
  );
}

export function measureWidth(options: WidthOptions, commit?: Commit): Promise<void> {
  const { keys, shards, database, seconds, turns, steps } = options;
  requirePrograms({ 'redis-benchmark': 'redis-tools' });
  const all = [...(database === 0 ? listGrpcCases(keys) : []), ...listRedisCases(options)];
  const cases = selectWorkloads(all, steps?.join(), '--steps');
  console.log(
    `3 nodes, shards: ${shards}, database ${database}, ${keys.toLocaleString('en')} keys; ` +
      `medians of ${turns} rounds of ${seconds} s.`,
  );
  return withStores(cases, options, commit?.build, async (stores) => {
    const results: CaseResult[] = [];
    printProgress(formatHead(commit?.name));
    for (const each of cases) {
      const isFirst = cases.find(({ codePath }) => codePath === each.codePath) === each;
      const rounds = isFirst ? firstWarmUpRounds : warmUpRounds;
      const result = await measureCase(each, stores, { ...options, warmUpRounds: rounds });
      results.push(result);
      printProgress(formatCase(result));
      for (const build of [stores.own, stores.commit]) await checkLayout(build, shards);
    }
    console.log(
      ['', formatHead(commit?.name), ...sortWorstFirst(results).map(formatCase)].join('\n'),
    );
  });
}
