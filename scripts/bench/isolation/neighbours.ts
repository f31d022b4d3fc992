/** `--only neighbours` sends one heavy request at a time, and measures what it does to bystanders. */
import { setTimeout as sleep } from 'node:timers/promises';
import { messageOf } from '../../../src/runtime/errors.js';
import { getDatabasePrefix } from '../../../src/slots/databases.js';
import { GrpcConnection } from '../coordination/grpc-connection.js';
import { RespConnection } from '../load/resp-connection.js';
import { computeSizes, FixtureStore, type Sizes } from './fixtures.js';
import { grpcRequests } from './grpc-requests.js';
import type { HeavyRequest, PreparedRequest } from './heavy-request.js';
import { findHashTag, listReservedTags } from './keys.js';
import { ObservedCluster, type Observation } from './observed-cluster.js';
import { redisRequests } from './redis-requests.js';
import { impactTitles, listImpactCells, printDetails, startTable, turnMsTarget } from './report.js';

interface NeighbourOptions {
  /** The size of the requests, as a share of their limits. */
  readonly scale: number;
  /** Selects the cases whose names contain one of these texts. */
  readonly steps: readonly string[] | undefined;
  readonly profile: boolean | undefined;
}

interface HeavyResult {
  readonly summary: string;
  readonly isError: boolean;
  readonly ms: number;
}

const entryNode = 3;
const waitMsTarget = 250;
const requestTimeoutMs = 60_000;
/** Followers apply a write after its reply, so the measurement continues for this long. */
const followerApplyMs = 200;

/** Shows what the bystanders see without a heavy client. */
const control: HeavyRequest = {
  name: 'no heavy request',
  commands: [],
  database: 0,
  uses: [],
  prepare: () => ({ key: 'k:0', send: () => sleep(2000, '') }),
};

async function sendRequest(request: PreparedRequest): Promise<HeavyResult> {
  const startMs = performance.now();
  const outcome = await Promise.race([
    request.send().then(
      (summary) => ({ summary, isError: false }),
      (error: unknown) => ({ summary: messageOf(error), isError: true }),
    ),
    sleep(requestTimeoutMs, { summary: 'no reply', isError: true }, { ref: false }),
  ]);
  const ms = performance.now() - startMs;
  await sleep(followerApplyMs);
  return { ...outcome, ms };
}

class CaseRunner {
  private readonly stores = new Map<number, FixtureStore>();
  private readonly reservedTags = listReservedTags();
  private readonly observed: ObservedCluster;
  private readonly sizes: Sizes;

  constructor(observed: ObservedCluster, sizes: Sizes) {
    this.observed = observed;
    this.sizes = sizes;
  }

  async run(request: HeavyRequest): Promise<Observation<HeavyResult>> {
    const { observed, sizes } = this;
    const { cluster } = observed;
    const { database, uses, isFlush = false } = request;
    const store = this.stores.get(database) ?? new FixtureStore();
    this.stores.set(database, store);
    const redis = new RespConnection(cluster.node(entryNode).redisPlainAddress);
    const grpc = new GrpcConnection(cluster.node(entryNode).clientAddress);
    try {
      await redis.run([['SELECT', String(database)]]);
      await store.prepare(uses, sizes, redis);
      await observed.waitForPreferredLeaders();
      const prepared = await request.prepare({ sizes, redis, grpc, cluster });
      const sharedTag = findHashTag(getDatabasePrefix(database).toString() + prepared.key);
      const bystanderOptions = { groups: [this.reservedTags, [sharedTag]], keepsKeys: !isFlush };
      const observation = await observed.observe(bystanderOptions, () => sendRequest(prepared));
      store.recordResult(uses, !observation.result.isError);
      if (isFlush) for (const each of this.stores.values()) each.spoilAll();
      return observation;
    } finally {
      redis.close();
      grpc.close();
    }
  }
}

function listMissedTargets(request: HeavyRequest, observation: Observation<HeavyResult>): string[] {
  const { result, bystanders, turns, elections } = observation;
  // A flush uses every slot, so the targets for bystanders on other slots do not apply.
  const apart = request.isFlush ? undefined : bystanders[0];
  return Object.entries({
    result: result.isError && request.refusal?.test(result.summary) !== true,
    [`wait of ${apart?.slowest}`]: (apart?.longestMs ?? 0) > waitMsTarget,
    errors: (apart?.errors.length ?? 0) > 0,
    lease: bystanders.some(({ lostLeases }) => lostLeases > 0),
    turn: turns.some(({ cpuMs }) => cpuMs > turnMsTarget),
    election: elections > 0,
  }).flatMap(([target, isMissed]) => (isMissed ? [target] : []));
}

export async function measureNeighbours(options: NeighbourOptions): Promise<void> {
  const chosen = [...grpcRequests, ...redisRequests].filter(
    ({ name }) => options.steps?.some((step) => name.includes(step)) ?? true,
  );
  if (chosen.length === 0)
    throw new Error('--steps selects no case: name grpc, db0, db1, a command or an RPC');
  const requests = [control, ...chosen];
  await ObservedCluster.use(options, async (observed) => {
    const runner = new CaseRunner(observed, computeSizes(options.scale));
    await observed.moveLeadersFrom(entryNode);
    // The first run warms the nodes up.
    await runner.run(control);
    console.log('Times are in ms. Bystanders are apart from the request, or share a slot with it.');
    const waitTitles = ['apart p99', 'longest', 'sharing p99', 'longest'];
    const printRow = startTable(
      ['heavy request', 'duration', ...waitTitles, ...impactTitles, 'result'],
      Math.max(...requests.map(({ name }) => name.length)),
    );
    let passed = 0;
    for (const request of requests)
      try {
        const observation = await runner.run(request);
        const { result, bystanders } = observation;
        const missed = listMissedTargets(request, observation);
        if (missed.length === 0) passed++;
        printRow([
          request.name,
          result.ms,
          ...bystanders.flatMap(({ p99Ms, longestMs }) => [p99Ms, longestMs]),
          ...listImpactCells(observation),
          result.summary.slice(0, 120) +
            (missed.length > 0 ? `  MISSED: ${missed.join(', ')}` : ''),
        ]);
        printDetails(observation);
      } catch (error) {
        observed.cluster.assertRunning();
        printRow([request.name, `NOT MEASURED: ${messageOf(error)}`]);
      }
    console.log(`\n${passed} of ${requests.length} cases meet all targets.`);
    if (passed < requests.length) process.exitCode = 1;
  });
}
