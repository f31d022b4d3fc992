/**
 * Deterministic simulation of a cluster of whole nodes. Each seed bootstraps a cluster, runs
 * clients and an operator during faults, then heals the faults and requires convergence. Time is
 * virtual, and all pending promises settle between two events, so a run is a function of its seed.
 */
import { servingClusterLevel, supportedClusterLevel } from '../../../src/config/level.js';
import { stopwatch } from '../../../src/resp/scripts/lua-interpreter.js';
import { Coverage, type CoverageCounts } from '../coverage.js';
import { addForms } from '../forms/form-plan.js';
import { FormWorkload } from '../forms/form-workload.js';
import { SimRandom } from '../random.js';
import { Timeline } from '../timeline.js';
import { Trace } from '../trace.js';
import { Calls } from './calls.js';
import { compressions, trackCompressions } from './compression.js';
import { requireIntactCollections } from './intact-collections.js';
import { linearized } from './linearizable.js';
import { Links } from './links.js';
import { NodeChecks } from './node-checks.js';
import { NodeClient } from './clients/node-client.js';
import { NodeConvergence } from './node-convergence.js';
import { nodeCovered, type NodeCovered } from './node-coverage.js';
import { NodeNemesis } from './node-nemesis.js';
import { NodeOperator } from './node-operator.js';
import { Peers } from './peers.js';
import {
  addLevelRaise,
  addPriorities,
  addStaleNames,
  drawNodePlan,
  type NodePlan,
} from './plan.js';
import { ClientRecord } from './record.js';
import { addressOf, SimNode } from './sim-node.js';
import type { NodeWorld } from './sim-node.js';

export interface NodeRunOptions {
  readonly seed: number;
  /** The duration of the fault phase in virtual seconds. */
  readonly seconds: number;
  readonly traceLines: number;
  readonly print?: (line: string) => void;
  readonly newCompanion?: (world: NodeWorld, operator: NodeOperator) => Companion;
}

/** A script that runs alongside any kind of simulation and adds its own actions. */
export interface Companion {
  /** True if the state hashes of replicas may differ until `play` has ended. */
  readonly damagesReplicas: boolean;
  /** Called when the faults begin. It must end soon after the cluster has healed. */
  play(): Promise<void>;
}

export interface NodeRunResult {
  readonly seed: number;
  readonly hash: string;
  readonly coverage: CoverageCounts<NodeCovered>;
  readonly failure: string | undefined;
  readonly lines: readonly string[];
}

/** A scripted scenario, whose end ends the fault phase of a run. */
export interface Script {
  /** True if the state hashes of replicas may differ until `conclude` has ended. */
  readonly damagesReplicas?: boolean;
  play(): Promise<void>;
  /** Called after each event, once all promises that it triggered have settled. */
  afterEvent?(): void;
  /** Called after each event for the nodes that it has reached, also once the faults have ended. */
  afterEventAt?(node: SimNode): void;
  /** Called when the faults have ended and all groups have leaders, before any drain is cancelled. */
  settle?(): Promise<void>;
  /** Called when a process has opened its replicas, before they apply any entry. */
  onAssembled?(node: SimNode): void;
  /** Runs the last checks, once the cluster has healed. */
  conclude?(): Promise<void>;
}

export type NewScript = (world: NodeWorld, operator: NodeOperator) => Script;

/** The cluster must bootstrap within this time. No faults are injected meanwhile. */
const birthMaxMs = 10_000;
/**
 * Every group must have a leader within this time after healing. It allows for slow disks, delayed
 * messages and elections.
 */
const leadersMaxMs = 8000;
const healMaxMs = 90_000;
const concludeMaxMs = 60_000;
const scriptMaxMs = 600_000;

/** The real `setImmediate`, saved in case a run patches the global one. */
const immediate = setImmediate;
const turn = (): Promise<void> =>
  new Promise((resolve) => {
    immediate(resolve);
  });

/** Runs the simulation for one seed. Failures are returned, so this never rejects. */
export function runNodeSim(options: NodeRunOptions): Promise<NodeRunResult> {
  const plan = addLevelRaise(addStaleNames(addPriorities(drawNodePlan(options.seed))));
  return runPlan(addForms(plan), options);
}

/** Runs a script while clients work, then heals and checks the cluster. This never rejects. */
export function runNodeScript(plan: NodePlan, newScript: NewScript): Promise<NodeRunResult> {
  return runPlan(plan, { seed: plan.seed, seconds: 0, traceLines: 100 }, newScript);
}

/** Runs a plan, with or without a script. This never rejects. */
export async function runPlan(
  plan: NodePlan,
  options: NodeRunOptions,
  newScript?: NewScript,
): Promise<NodeRunResult> {
  const sim = new NodeSim(plan, options, newScript);
  const onRejection = (error: unknown): void => {
    sim.fail(error);
  };
  process.on('unhandledRejection', onRejection);
  // Scripts yield, and long jobs fail, after some real time, which would make a run depend on the machine's speed.
  const { monotonicMs } = stopwatch;
  Object.assign(stopwatch, { monotonicMs: () => 0 });
  const stopTracking = trackCompressions();
  let failure: string | undefined;
  try {
    await sim.run(options.seconds * 1000);
  } catch (error) {
    failure = error instanceof Error ? (error.stack ?? error.message) : String(error);
  } finally {
    await turn();
    process.removeListener('unhandledRejection', onRejection);
    Object.assign(stopwatch, { monotonicMs });
    stopTracking();
  }
  const { trace, coverage } = sim;
  const { seed } = options;
  return { seed, hash: trace.hash, coverage: coverage.counts, failure, lines: trace.last };
}

class NodeSim implements NodeWorld {
  readonly timeline = new Timeline();
  readonly coverage = new Coverage<NodeCovered>(nodeCovered);
  readonly trace: Trace;
  readonly links: Links;
  readonly calls: Calls;
  readonly peers: Peers;
  readonly nodes: SimNode[] = [];
  readonly plan: NodePlan;
  readonly forms: FormWorkload | undefined;
  isStormy = false;
  private readonly random: SimRandom;
  private readonly record: ClientRecord;
  private readonly clients: readonly NodeClient[];
  private readonly checks: NodeChecks;
  private readonly nemesis: NodeNemesis;
  private readonly operator: NodeOperator;
  private readonly convergence: NodeConvergence;
  private readonly touchedNodes = new Set<SimNode>();
  private readonly script: Script | undefined;
  private readonly companion: Companion | undefined;
  private failure: { readonly error: unknown } | undefined;

  constructor(plan: NodePlan, options: NodeRunOptions, newScript?: NewScript) {
    this.plan = plan;
    const { timeline, coverage } = this;
    this.trace = new Trace(() => timeline.now, options.traceLines, options.print);
    this.random = new SimRandom(options.seed ^ 0x5eed5eed);
    const random = this.random.split();
    const count = (what: NodeCovered): void => {
      coverage.count(what);
    };
    this.links = new Links({ timeline, plan: plan.links, random, count });
    const { links } = this;
    this.calls = new Calls({ timeline, links, random: this.random.split(), count });
    const { silenceMs } = plan;
    this.peers = new Peers({
      timeline,
      links,
      silenceMs,
      count,
      onSend: (from, message) => {
        const node = this.nodes.find(({ id, isRunning }) => id === from && isRunning);
        if (node !== undefined) this.guard(() => this.checks.sent(node, message));
      },
    });
    this.checks = new NodeChecks(this);
    this.record = new ClientRecord(timeline);
    this.operator = new NodeOperator(this, this.random.split());
    this.convergence = new NodeConvergence(this, this.operator);
    this.forms = plan.forms && new FormWorkload(this, this.operator, plan.forms);
    this.script = newScript?.(this, this.operator);
    this.companion = options.newCompanion?.(this, this.operator);
    this.clients = Array.from(
      { length: plan.clients },
      (_, n) => new NodeClient(this, n, this.record, this.random.split()),
    );
    const clients = { places: this.clients.map(({ place }) => place) };
    this.nemesis = new NodeNemesis(this, clients, this.random.split());
    coverage.count('seeds');
    if (plan.skew > 0) coverage.count('skewed clocks');
    if (plan.leases) coverage.count('leases');
  }

  async run(stormMs: number): Promise<void> {
    const { plan, trace } = this;
    if (trace.isRead)
      trace.line(
        `plan ${JSON.stringify({ ...plan, faults: [...plan.faults], operations: [...plan.operations] })}`,
      );
    this.peers.level = plan.isRaised === true ? servingClusterLevel - 1 : this.firstServingLevel;
    for (let place = 1; place <= plan.nodes; place++) this.addNode(place, []);
    await this.until('the cluster is made', birthMaxMs, this.makeCluster());
    if (plan.isRaised !== true)
      await this.while(birthMaxMs, 'leaders of a new cluster', () => this.convergence.leaderless());
    trace.line('storm');
    this.isStormy = true;
    const work = Promise.all(this.clients.map((client) => client.work()));
    const formWork = this.forms?.work().catch((error: unknown) => this.fail(error));
    const companionWork = this.companion?.play().catch((error: unknown) => this.fail(error));
    this.operator.begin();
    this.nemesis.begin();
    const raise = plan.isRaised === true && this.allowRaise(stormMs / 4);
    if (plan.isUpgraded) this.scheduleUpgrade(stormMs / 2);
    if (this.script === undefined) await this.pass(stormMs);
    else await this.until('the script', scriptMaxMs, this.script.play());
    this.heal();
    if (raise) await this.until('the raise of the level', healMaxMs, raise);
    await this.while(leadersMaxMs, 'leaders after everything healed', () =>
      this.convergence.leaderless(),
    );
    await this.until('the clients end', healMaxMs, Promise.all([work, formWork]));
    if (this.script?.settle !== undefined)
      await this.until('the script settles', scriptMaxMs, this.script.settle());
    await this.until('the operator settles', healMaxMs, this.operator.settle());
    if (companionWork) await this.until('the companion ends', healMaxMs, companionWork);
    await this.while(healMaxMs, 'whole again', () => this.convergence.missing());
    await this.until('new writes in every slot', concludeMaxMs, this.conclude());
    if (this.script?.conclude !== undefined)
      await this.until("the script's last checks", healMaxMs, this.script.conclude());
    if (this.forms !== undefined)
      await this.until('the last read of all forms', concludeMaxMs, this.forms.conclude());
    await this.while(healMaxMs, 'still whole', () => this.convergence.missing());
    await this.until('equal states', healMaxMs, this.convergence.requireEqual());
    await requireIntactCollections(this);
    this.countEnded();
    this.record.checkRevisions();
    for (const decision of linearized(this.record)) this.coverage.count(`history ${decision}`);
    await this.forms?.check();
  }

  private get firstServingLevel(): number {
    return this.plan.isUpgraded ? servingClusterLevel : supportedClusterLevel;
  }

  private async makeCluster(): Promise<void> {
    await this.operator.init();
    if (this.plan.isRaised !== true) await this.operator.configure();
  }

  /** The nodes report an old level for `afterMs`, so that the raise meets the faults. Resolves once it is done. */
  private async allowRaise(afterMs: number): Promise<void> {
    await this.operator.pause(afterMs);
    this.peers.level = this.firstServingLevel;
    await this.operator.configure();
  }

  private scheduleUpgrade(afterMs: number): void {
    this.timeline.after(afterMs, () => {
      this.peers.level = supportedClusterLevel;
      this.operator.upgrade().catch((error: unknown) => {
        this.fail(error);
      });
    });
  }

  fail(error: unknown): void {
    this.failure ??= { error };
  }

  touched(node: SimNode): void {
    this.touchedNodes.add(node);
  }

  assembled(node: SimNode): void {
    this.script?.onAssembled?.(node);
  }

  started(node: SimNode): void {
    if (node.overlooksDamage)
      this.fail(new Error(`node ${node.id} has read ${node.damage?.path} and not seen its damage`));
    this.guard(() => this.checks.started(node));
    this.trace.line(`node ${node.id} serves`);
  }

  crashed(node: SimNode): void {
    this.trace.line(`node ${node.id} is down`);
    this.checks.crashed(node);
    if (!node.isDestroyed) this.nemesis.restartSoon(node);
  }

  logged(
    node: SimNode,
    level: string,
    fields: Readonly<Record<string, unknown>>,
    message: string,
  ): void {
    const { coverage, trace } = this;
    if (trace.isRead) trace.line(`node ${node.id} ${level} ${message} ${JSON.stringify(fields)}`);
    const hasDamage = (this.companion?.damagesReplicas ?? this.script?.damagesReplicas) === true;
    // A node survives these faults of its own, for example by giving up a migration whose copy differs.
    const isFalseAlarm = !hasDamage && /a replica .*damaged/.test(message);
    if (isFalseAlarm || /a bug, please report it|a collection is damaged/.test(message))
      this.fail(new Error(`node ${node.id}: ${message} ${JSON.stringify(fields)}`));
    if (message === 'hashed its state' && !hasDamage) {
      const { group, index, hash } = fields;
      this.guard(() => this.checks.hashed(group as never, Number(index), String(hash)));
    } else if (message === 'snapshot installed') coverage.count('snapshot installed');
    else if (message === 'raised the cluster level') coverage.count('level raised');
    else if (message === 'replica removed') coverage.count('replica removed from its node');
    else if (message === 'changed the members of a group') coverage.count('members changed');
  }

  damageFound(): void {
    this.coverage.count('damage found');
    this.nemesis.replaceSoon();
  }

  join(host?: number, role?: SimNode['role']): SimNode {
    const members = this.nodes.filter((node) => !node.isDestroyed);
    const addresses = members.map((node) => addressOf(node.host));
    return this.addNode(this.nodes.length + 1, addresses, host, role);
  }

  private addNode(
    place: number,
    joins: readonly string[],
    host = place,
    role: SimNode['role'] = 'voter',
  ): SimNode {
    const node = new SimNode(this, place, joins, this.random.split(), host);
    node.role = role;
    this.nodes.push(node);
    node.start();
    return node;
  }

  private heal(): void {
    this.isStormy = false;
    this.trace.line('heals');
    this.links.heal();
    for (const node of this.nodes) {
      node.slowness = 1;
      node.isNearlyFull = false;
      node.failNextSync = false;
      node.disk.bytesMax = Infinity;
      node.life?.resume();
      // Restart a node with a corrupt log, so that recovery reads all of it.
      if (node.hasDamage) node.crash('kill');
      if (!node.isRunning) node.start();
    }
  }

  private async conclude(): Promise<void> {
    for (const tag of this.plan.tags) await this.clients[0]?.conclude(tag);
  }

  private countEnded(): void {
    for (const { kind, state } of this.operator.topology.operations) {
      if (state !== 'done') continue;
      if (kind === 'splitShard') this.coverage.count('shard split to the end');
      if (kind === 'mergeShard') this.coverage.count('shard merged to the end');
    }
    for (const { state } of this.operator.topology.migrations) {
      if (state === 'done') this.coverage.count('migration done');
      if (state === 'failed') this.coverage.count('migration failed');
      if (state === 'cancelled') this.coverage.count('migration cancelled by the source');
    }
  }

  private async pass(ms: number): Promise<void> {
    const end = this.timeline.now + ms;
    while (this.timeline.step(end)) await this.settle();
  }

  /** Advances time until `missing` returns undefined. Throws its description after `ms`. */
  private async while(ms: number, what: string, missing: () => string | undefined): Promise<void> {
    const end = this.timeline.now + ms;
    const lookEveryMs = 50;
    for (;;) {
      const now = missing();
      if (now === undefined) return;
      if (this.timeline.now >= end)
        throw new Error(`${what}: not within ${ms} ms: ${now}: ${this.convergence.state()}`);
      await this.pass(lookEveryMs);
    }
  }

  private async until(what: string, ms: number, work: Promise<unknown>): Promise<void> {
    let isOver = false;
    work.then(
      () => (isOver = true),
      (error: unknown) => {
        this.fail(error);
      },
    );
    await turn();
    await this.while(ms, what, () => (isOver ? undefined : 'it is not over'));
  }

  /** Lets all promises triggered by the last event settle, then runs the checks. */
  private async settle(): Promise<void> {
    await turn();
    while (compressions.size > 0) await Promise.allSettled(compressions).then(turn);
    for (const node of this.touchedNodes) {
      this.checks.afterEvent(node);
      this.script?.afterEventAt?.(node);
    }
    this.touchedNodes.clear();
    if (this.isStormy) this.script?.afterEvent?.();
    if (this.failure === undefined) return;
    const { error } = this.failure;
    throw error;
  }

  private guard(check: () => void): void {
    try {
      check();
    } catch (error) {
      this.fail(error);
    }
  }
}
