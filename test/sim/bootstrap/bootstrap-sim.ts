/**
 * A deterministic simulation of the bootstrap protocol (src/node/seeds/protocol.ts). Nodes crash and
 * lose their disks, links break, and reports are lost, duplicated and delayed. Unlike a real
 * connection, the network even delivers a report to a later process at the same address.
 *
 * Raft is a model: a list of founders becomes a cluster when a majority of them has started, and
 * a cluster admits a node while a majority of its voters runs.
 */
import assert from 'node:assert/strict';
import { supportedClusterLevel } from '../../../src/config/level.js';
import { explainLostBootstrap, nextSeedStep } from '../../../src/node/seeds/protocol.js';
import type { SeedAnswer, SeedFacts } from '../../../src/node/seeds/protocol.js';
import { emptySeedRecord } from '../../../src/node/seeds/report.js';
import type { NodeReport, SeedRecord } from '../../../src/node/seeds/report.js';
import { SimRandom } from '../random.js';

interface Disk {
  readonly directoryId: string;
  record: SeedRecord;
  nodeId: number;
  identity: string;
}

interface SimNode {
  readonly address: string;
  disk: Disk;
  isRunning: boolean;
  /** The last report that this process has received from each seed. */
  readonly reports: Map<string, NodeReport>;
  lastWipeTick: number;
  reason: string;
}

interface Delivery {
  readonly tick: number;
  readonly to: SimNode;
  readonly report: NodeReport;
}

interface Cluster {
  /** The directory that votes for each seed's address. */
  readonly voters: Map<string, string>;
  nextNodeId: number;
}

/** How a run ended. Tests check that the random runs reach each of these. */
export type Outcome =
  | 'formed'
  | 'formed after a wipe midway'
  | 'second cluster after all seeds were wiped'
  | 'no quorum'
  | 'expected cluster is gone'
  | 'majority lost midway'
  | 'rival lists';

const noQuorumReason = 'no quorum';
const calmTicks = 12;

const nameList = ({ founders }: SeedRecord): string =>
  `sim/${founders.map(({ directoryId }) => Number(directoryId)).join('-')}`;

export class BootstrapSim {
  private readonly random: SimRandom;
  private readonly seeds: readonly SimNode[];
  private readonly nodes: readonly SimNode[];
  private readonly brokenLinks = new Set<string>();
  private deliveries: Delivery[] = [];
  /** The tick at which each list was proposed. */
  private readonly proposedTicks = new Map<string, number>();
  private readonly startedLists = new Set<string>();
  private readonly clusters = new Map<string, Cluster>();
  /** The directory that has used each node id of each cluster. */
  private readonly idOwners = new Map<string, string>();
  private readonly wiped = new Set<SimNode>();
  private hasWitness = false;
  private expectCluster: string | undefined;
  private directories = 0;
  private tick = 0;

  constructor(seed: number) {
    this.random = new SimRandom(seed);
    const seedCount = this.random.pick([1, 2, 3, 3, 3, 3, 4, 5]) ?? 3;
    this.nodes = Array.from({ length: seedCount + this.random.integer(0, 1) }, (_, at) => ({
      address: `q${at}:7400`,
      disk: this.createDisk(),
      isRunning: false,
      reports: new Map(),
      lastWipeTick: -1,
      reason: '',
    }));
    this.seeds = this.nodes.slice(0, seedCount);
  }

  /** Injects faults, then lets the system settle. Throws if a rule is broken. */
  run(): Outcome {
    const { random } = this;
    const wipeChance = random.pick([0, 0.02, 0.05, 0.15]) ?? 0;
    // Half of the runs have a seed that keeps its disk, however often the others lose theirs.
    const keeper = random.chance(0.5) ? random.pick(this.seeds) : undefined;
    const expectChance = random.pick([0, 0, 0.2]) ?? 0;
    for (const endTick = random.integer(5, 120); this.tick < endTick; this.tick++) {
      const victim = random.pick(this.nodes);
      if (victim !== undefined && victim !== keeper && random.chance(wipeChance)) this.wipe(victim);
      if (random.chance(expectChance)) this.expectFirstCluster();
      this.injectFault();
      this.runFaultyTick();
    }
    this.settle();
    return this.judge();
  }

  private createDisk(): Disk {
    const directoryId = String(++this.directories).padStart(32, '0');
    return { directoryId, record: emptySeedRecord, nodeId: 0, identity: '' };
  }

  private crash(node: SimNode): void {
    node.isRunning = false;
    node.reports.clear();
  }

  private wipe(node: SimNode): void {
    this.crash(node);
    node.disk = this.createDisk();
    node.lastWipeTick = this.tick;
    this.wiped.add(node);
  }

  /** The operator restarts all nodes with `--expect-cluster`. */
  private expectFirstCluster(): void {
    if (this.expectCluster !== undefined || this.clusters.size !== 1) return;
    [this.expectCluster] = this.clusters.keys();
    for (const node of this.nodes) this.crash(node);
  }

  private injectFault(): void {
    const { random, nodes, brokenLinks } = this;
    for (const node of nodes) {
      if (node.isRunning && random.chance(0.02)) this.crash(node);
      else if (random.chance(0.4)) node.isRunning = true;
    }
    if (random.chance(0.15))
      brokenLinks.add(`${random.pick(nodes)?.address}>${random.pick(nodes)?.address}`);
    if (random.chance(0.05)) brokenLinks.clear();
  }

  private runFaultyTick(): void {
    const { random } = this;
    for (const to of this.nodes)
      for (const from of this.seeds) {
        if (from === to || !this.reaches(from, to) || random.chance(0.3)) continue;
        const report = this.buildReport(from);
        do this.deliveries.push({ tick: this.tick + random.tailed(0, 15), to, report });
        while (random.chance(0.1));
      }
    for (const { tick, to, report } of random.shuffled(this.deliveries))
      if (tick <= this.tick && to.isRunning) to.reports.set(report.node.clientAddress, report);
    this.deliveries = this.deliveries.filter(({ tick }) => tick > this.tick);
    for (const node of random.shuffled(this.nodes))
      if (node.isRunning && random.chance(0.7)) this.step(node, random.chance(0.1));
    if (random.chance(0.3)) this.runRaft();
  }

  /** Ends all faults, and runs rounds with fresh reports. */
  private settle(): void {
    this.brokenLinks.clear();
    for (const node of this.nodes) node.isRunning = true;
    for (const endTick = this.tick + calmTicks; this.tick < endTick; this.tick++) {
      for (const node of this.nodes) {
        for (const seed of this.seeds) node.reports.set(seed.address, this.buildReport(seed));
        this.step(node, false);
      }
      this.runRaft();
    }
  }

  private reaches(from: SimNode, to: SimNode): boolean {
    return from.isRunning && to.isRunning && !this.brokenLinks.has(`${from.address}>${to.address}`);
  }

  private buildReport({ address, disk }: SimNode): NodeReport {
    const { directoryId, record, nodeId, identity } = disk;
    const addresses = { clientAddress: address, peerAddress: address.replace('7400', '7401') };
    const node = {
      directoryId,
      ...addresses,
      labels: [],
      weight: 100,
      level: supportedClusterLevel,
    };
    return { clusterId: 'sim', identity, nodeId, node, options: '', ...record };
  }

  private collectFacts(node: SimNode): SeedFacts {
    const own = this.buildReport(node);
    const seeds = this.seeds.map(({ address }) => address);
    const answers = seeds.map((address): SeedAnswer => {
      const report = address === node.address ? own : node.reports.get(address);
      return report ? { kind: 'report', address, report } : { kind: 'silent', address, reason: '' };
    });
    const { expectCluster } = this;
    const config = { clusterId: 'sim', seeds, bootstrap: true, bootstrapShards: 1, expectCluster };
    return { config: { ...config, tlsMode: 'require' }, own, answers };
  }

  /** `crashesMidway` stops the node between the two writes of a step, or before it hears a reply. */
  private step(node: SimNode, crashesMidway: boolean): void {
    const { disk } = node;
    const facts = this.collectFacts(node);
    if (disk.nodeId > 0) {
      node.reason = disk.identity === '' ? (explainLostBootstrap(facts) ?? 'no topology') : '';
      return;
    }
    const step = nextSeedStep(facts);
    node.reason = step.kind === 'wait' ? step.reason : '';
    if (step.kind === 'accept') this.accept(node, { founders: step.founders, hasStarted: false });
    else if (step.kind === 'start') {
      disk.record = { ...disk.record, hasStarted: true };
      this.checkStart(nameList(disk.record));
      if (!crashesMidway) this.assignId(disk, nameList(disk.record), step.nodeId);
    } else if (step.kind === 'join') {
      const identity = node.reports.get(step.addresses[0] ?? '')?.identity ?? '';
      this.join(node, identity, crashesMidway);
    }
    if (crashesMidway && step.kind !== 'wait') this.crash(node);
  }

  private accept({ disk }: SimNode, record: SeedRecord): void {
    assert.equal(this.expectCluster, undefined, 'D94: a list was accepted with --expect-cluster');
    disk.record = record;
    if (!this.proposedTicks.has(nameList(record)))
      this.proposedTicks.set(nameList(record), this.tick);
    if (!record.founders.some(({ directoryId }) => directoryId === disk.directoryId))
      this.hasWitness = true;
  }

  /** Two lists may both start only if every seed was wiped after the first of them was proposed. */
  private checkStart(list: string): void {
    if (this.startedLists.has(list)) return;
    for (const other of this.startedLists) {
      const sinceTick = Math.min(...[list, other].map((each) => this.proposedTicks.get(each) ?? 0));
      const keeper = this.seeds.find(({ lastWipeTick }) => lastWipeTick < sinceTick);
      assert(
        !keeper,
        `D91, D92: ${other} and ${list} started, but ${keeper?.address} has its disk`,
      );
    }
    this.startedLists.add(list);
  }

  private assignId(disk: Disk, identity: string, nodeId: number): void {
    const key = `node ${nodeId} of ${identity}`;
    const listed = identity.slice('sim/'.length).split('-')[nodeId - 1];
    const owner = Number(listed ?? this.idOwners.get(key) ?? disk.directoryId);
    assert.equal(Number(disk.directoryId), owner, `D93: another directory votes as ${key}`);
    this.idOwners.set(key, disk.directoryId);
    disk.nodeId = nodeId;
  }

  private join(node: SimNode, identity: string, losesReply: boolean): void {
    assert.equal(identity, this.expectCluster ?? identity, 'D94: joined an unexpected cluster');
    const cluster = this.clusters.get(identity);
    assert(cluster !== undefined);
    const { voters } = cluster;
    const running = this.seeds.filter(
      ({ address, disk, isRunning }) =>
        isRunning && disk.nodeId > 0 && voters.get(address) === disk.directoryId,
    );
    if (2 * running.length <= voters.size) node.reason = noQuorumReason;
    else if (!losesReply) {
      this.assignId(node.disk, identity, cluster.nextNodeId++);
      node.disk.identity = identity;
      if (voters.has(node.address)) voters.set(node.address, node.disk.directoryId);
    }
  }

  /** A majority of the founders commits `init`, and a founder learns the topology from any member. */
  private runRaft(): void {
    const founders = this.seeds.filter(({ disk }) => disk.record.hasStarted && disk.nodeId > 0);
    for (const node of founders) {
      const { record } = node.disk;
      const identity = nameList(record);
      if (this.nodes.some((each) => each.disk.identity === identity && this.reaches(each, node)))
        node.disk.identity = identity;
      const voting = founders.filter(
        (each) => nameList(each.disk.record) === identity && this.reaches(each, node),
      );
      const mayInit = this.expectCluster === undefined || this.clusters.has(identity);
      if (!mayInit || 2 * voting.length <= record.founders.length) continue;
      node.disk.identity = identity;
      const voters = new Map(record.founders.map((each) => [each.clientAddress, each.directoryId]));
      if (!this.clusters.has(identity))
        this.clusters.set(identity, { voters, nextNodeId: voters.size + 1 });
    }
  }

  /** Checks liveness: all seeds are in a cluster, or each one that is not gives a true reason. */
  private judge(): Outcome {
    const outside = this.seeds.filter(({ disk }) => disk.identity === '');
    const reasons = outside.map(({ reason }) => reason);
    if (outside.length === 0) {
      if (this.clusters.size > 1) return 'second cluster after all seeds were wiped';
      if (this.wiped.size === 0)
        for (const { disk } of this.nodes)
          assert.equal(disk.identity, this.seeds[0]?.disk.identity);
      return this.hasWitness ? 'formed after a wipe midway' : 'formed';
    }
    const wipedSeeds = this.seeds.filter((seed) => this.wiped.has(seed));
    const isExcused = 2 * wipedSeeds.length >= this.seeds.length || wipedSeeds[0] === this.seeds[0];
    assert(isExcused, `no progress, although most seeds have their disks: ${reasons.join('; ')}`);
    if (this.expectCluster !== undefined) return 'expected cluster is gone';
    if (reasons.every((reason) => reason === noQuorumReason)) return 'no quorum';
    for (const reason of reasons) assert.match(reason, /move their data directories away/);
    assert.equal(outside.length, this.seeds.length, 'the remedy would wipe a member of a cluster');
    for (const seed of this.seeds) this.wipe(seed);
    this.settle();
    assert(
      this.seeds.every(({ disk }) => disk.identity !== ''),
      'the remedy did not help',
    );
    return reasons.some((reason) => reason.includes('different lists'))
      ? 'rival lists'
      : 'majority lost midway';
  }
}
