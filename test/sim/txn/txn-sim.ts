/**
 * Simulates transactions over any keys on whole nodes. Their history must be strictly serializable,
 * transfers must keep their total, and watchers must see exactly the committed writes. After healing,
 * transactions commit again, and no lock, piece or decision record remains.
 */
import type { GroupId } from '../../../raft/index.js';
import { compileLua } from '../../../src/resp/scripts/lua.js';
import { lightJob } from '../../../src/shard/executor/job-size.js';
import { prefixInterval } from '../../../src/slots/key-interval.js';
import { checkStrictSerializable } from '../../../src/testing/history/strict-serializability.js';
import { Coverage } from '../coverage.js';
import { addForms } from '../forms/form-plan.js';
import type { NodeOperator } from '../node/node-operator.js';
import { runPlan, type NodeRunOptions, type Script } from '../node/node-sim.js';
import type { SimNode } from '../node/sim-node.js';
import { SimRandom } from '../random.js';
import { RangeReader } from '../watch/range-reader.js';
import { WatchClient } from '../watch/watch-client.js';
import { clusterCovered } from '../watch/watch-sim.js';
import { watchCovered, WatchWorld } from '../watch/watch-world.js';
import { boundAttempts } from './attempt-bound.js';
import { Backlog } from './backlog.js';
import { Teller } from './bank.js';
import { raceWithExpiry } from './expiry-race.js';
import { countForwardedCommits, PipelineForwarder } from './forwarded-pipelines.js';
import { ListClient } from './list-client.js';
import { LocalReadsWorkload } from './local-reads.js';
import { RoundFaults } from './round-faults.js';
import { requireNoPieces } from './staged-rounds.js';
import type { TxnCalls } from './txn-calls.js';
import { createTxnWorld, drawTxnPlan, txnCovered, type TxnWorld } from './txn-world.js';

const firstPlace = 970;
/** After healing, each of the last checks succeeds within this time. */
const recoveryMsMax = 20_000;

export const txnKind = {
  name: 'txn',
  seconds: 6,
  coverageSeedsMin: 300,
  covered: [...txnCovered, ...clusterCovered],
  rare: [],
  run: async (options: NodeRunOptions) => {
    const coverage = new Coverage(txnCovered);
    const plan = addForms(drawTxnPlan(options.seed));
    // This limit sends the backlog of a single slot from that slot's executor to a staged round.
    const { records } = lightJob;
    if (plan.roundLimits !== undefined) Object.assign(lightJob, { records: 7 });
    let stopObserving: (() => void) | undefined;
    const result = await withLuaStarted(() =>
      runPlan(plan, options, (sim, operator) => {
        const world = createTxnWorld(sim, coverage);
        stopObserving = boundAttempts(world);
        return new TxnScript(world, operator, options.seconds);
      }),
    ).finally(() => stopObserving?.());
    Object.assign(lightJob, { records });
    return { ...result, coverage: { ...result.coverage, ...coverage.counts } };
  },
};

/** The first script of a process also starts the interpreter, which would change the order of microtasks in a run. */
export async function withLuaStarted<T>(run: () => Promise<T>): Promise<T> {
  await compileLua('');
  return run();
}

class TxnScript implements Script {
  private readonly world: TxnWorld;
  private readonly watchWorld: WatchWorld;
  private readonly operator: NodeOperator;
  private readonly stormMs: number;
  private readonly random: SimRandom;
  private readonly faults: RoundFaults;
  private readonly lists: readonly [ListClient, ...ListClient[]];
  private readonly tellers: readonly [Teller, ...Teller[]];
  private readonly backlogs: readonly Backlog[];
  private readonly watchers: readonly WatchClient[];
  private readonly ranges: RangeReader;
  private readonly localReads: LocalReadsWorkload | undefined;
  /** The shard whose leader dies after the current event. */
  private victim: GroupId | undefined;
  private work: Promise<unknown> = Promise.resolve();

  constructor(world: TxnWorld, operator: NodeOperator, seconds: number) {
    const { plan } = world.sim;
    const random = new SimRandom(plan.seed ^ 0x7a115);
    const createList = (n: number): ListClient =>
      new ListClient(world, firstPlace + n, random.split());
    const createTeller = (n: number): Teller => new Teller(world, firstPlace + n, random.split());
    this.world = world;
    this.watchWorld = new WatchWorld(world.sim, new Coverage(watchCovered));
    this.operator = operator;
    this.stormMs = seconds * 1000;
    this.random = random;
    this.faults = new RoundFaults(world, random.split());
    this.lists = [createList(0), createList(1), createList(2), createList(3)];
    this.tellers = [createTeller(4), createTeller(5)];
    this.backlogs = [
      new Backlog(world, 'wide', plan.tags.slice(0, 3), random.split()),
      new Backlog(world, 'narrow', plan.tags.slice(-1), random.split()),
    ];
    this.ranges = new RangeReader(this.watchWorld, random.split());
    this.watchers = ['', `{${plan.tags[0]}}`, `{${plan.tags[1]}}log`].map((key, n) => {
      const keys = { key, prefix: n < 2, keysOnly: false };
      return new WatchClient(this.watchWorld, n, keys, random.split());
    });
    if (plan.seed % 5 >= 3)
      this.localReads = new LocalReadsWorkload(
        world,
        [firstPlace + 7, firstPlace + 8],
        random.split(),
      );
  }

  onAssembled(node: SimNode): void {
    this.watchWorld.log.follow(node);
    this.faults.follow(node);
    this.localReads?.follow(node);
    countForwardedCommits(this.world, node);
  }

  async play(): Promise<void> {
    const { random, faults, lists, tellers, localReads } = this;
    const { sim } = this.world;
    faults.faultChance = random.pick([0, 0, 0.002, 0.02]) ?? 0;
    // A plan without crashes promises its watchers that they lose no event.
    const mayKill = this.watchWorld.mayReset({ key: '', prefix: false, keysOnly: false });
    const killChance = mayKill ? (random.pick([0, 0.001, 0.004]) ?? 0) : 0;
    faults.onStep = (step, shard) => {
      if (random.chance(step.startsWith('piece') ? 5 * killChance : killChance))
        this.victim = shard;
    };
    for (const watcher of this.watchers) watcher.connectAfter(random.between(0, this.stormMs / 2));
    const thinkMs = random.pick([30, 150, 400]) ?? 0;
    this.work = Promise.all([
      ...lists.map((client) => this.repeat(thinkMs, () => client.operate())),
      ...tellers.map((teller) =>
        this.repeat(thinkMs, () => (random.chance(0.7) ? teller.transfer() : teller.readTotal())),
      ),
      this.repeat(300, () => lists[0].persist()),
      this.repeat(1000, () => this.ranges.readRandomRange()),
      random.chance(0.4) && this.repeat(2000, () => this.backUp()),
      random.chance(0.7) && this.sendLargeJobs(),
      sim.plan.seed % 2 === 1 && this.forwardPipelines(),
      ...(localReads?.clients.map((each) => this.repeat(thinkMs, () => localReads.operate(each))) ??
        []),
    ]).catch((error: unknown) => {
      sim.fail(error);
    });
    await lists[0].calls.pause(this.stormMs);
  }

  private forwardPipelines(): Promise<void> {
    const forwarder = new PipelineForwarder(this.world, firstPlace + 6, this.random.split());
    return this.repeat(100, () => forwarder.transfer());
  }

  private async sendLargeJobs(): Promise<void> {
    const { world, random, lists } = this;
    const pickCalls = (): TxnCalls => (random.pick(lists) ?? lists[0]).calls;
    await Promise.all([
      this.repeat(2000, () => raceWithExpiry(world, pickCalls(), random)),
      ...this.backlogs.flatMap((backlog) => [
        this.repeat(2000, () => backlog.advance(pickCalls())),
        this.repeat(2000, () => backlog.readAll(pickCalls())),
        this.repeat(400, () => backlog.readSome(pickCalls())),
        this.repeat(400, () => backlog.readRange(this.ranges)),
      ]),
    ]);
  }

  private async backUp(): Promise<void> {
    const records = await this.tellers[0].backUp(this.operator);
    if (records !== undefined) for (const backlog of this.backlogs) backlog.checkBackup(records);
  }

  afterEvent(): void {
    const { victim, world } = this;
    if (victim === undefined) return;
    this.victim = undefined;
    const node = world.sim.nodes.find(
      ({ port }) => port?.components.shards.get(victim)?.group.isLeader,
    );
    if (node === undefined) return;
    world.coverage.count('killed after a step');
    node.crash(this.random.chance(0.5) ? 'kill' : 'power cut');
  }

  async conclude(): Promise<void> {
    await this.work;
    for (const teller of this.tellers) {
      await this.insist('no transfer succeeds', () => {
        teller.calls.restartSessions();
        return teller.transfer();
      });
      await this.insist('the total cannot be read', () => teller.readTotal());
    }
    const { calls } = this.lists[0];
    for (const backlog of this.backlogs) {
      await this.insist('no large job succeeds', () => backlog.advance(calls));
      await this.insist('a backlog cannot be read', () => backlog.readAll(calls));
    }
    await this.insist('expiring keys cannot be written', () =>
      raceWithExpiry(this.world, calls, this.random),
    );
    await this.insist('the lists cannot be read', () => this.lists[0].readAll());
    await this.waitUntilNone(() => this.faults.findRemains());
    await requireNoPieces(this.world.sim);
    const verdict = checkStrictSerializable(this.world.history);
    if (verdict.valid !== true) throw new Error(JSON.stringify(verdict).slice(0, 4000));
    await this.waitUntilNone(() => this.watchers.map((each) => each.findMissing()).find(Boolean));
    // The range shows that the events, with which the watchers agree, describe the stored keys.
    const range = prefixInterval(new Uint8Array());
    await this.insist('the keys cannot be read', () => this.ranges.read({ range }));
  }

  private insist(problem: string, attempt: () => Promise<boolean>): Promise<void> {
    return this.waitUntilNone(async () => ((await attempt()) ? undefined : problem));
  }

  private async waitUntilNone(
    findProblem: () => string | undefined | Promise<string | undefined>,
  ): Promise<void> {
    const { timeline } = this.world.sim;
    const untilMs = timeline.now + recoveryMsMax;
    for (let problem = await findProblem(); problem; problem = await findProblem()) {
      if (timeline.now > untilMs) throw new Error(`after ${recoveryMsMax} ms, ${problem}`);
      await this.lists[0].calls.pause(200);
    }
  }

  private async repeat(pauseMsMax: number, act: () => Promise<unknown>): Promise<void> {
    while (this.world.sim.isStormy) {
      await this.lists[0].calls.pause(this.random.tailed(1, pauseMsMax));
      await act();
    }
  }
}
