/**
 * Three real shards on three nodes with real Raft, a manual clock, and a link whose calls a test can
 * hold (memory-link.ts). Time passes only in `pass`, `until` and `outcome`.
 */
import { expect } from 'chai';
import { groupId, nodeId, replicaId, type GroupId, type NodeId } from '../../../raft/index.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { ClusterFeatures, supportedClusterLevel } from '../../../src/config/level.js';
import { KvError } from '../../../src/runtime/errors.js';
import type { Group } from '../../../src/group/group.js';
import { Host } from '../../../src/group/host.js';
import type { CommandResult, Write } from '../../../src/shard/apply/command.js';
import { ShardMachine } from '../../../src/shard/apply/shard-machine.js';
import { Shard, type AppliedWrites, type ReadResult } from '../../../src/shard/shard.js';
import type { TransactionLink } from '../../../src/shard/transactions/calls.js';
import type { RoundLimits } from '../../../src/shard/transactions/round-limits.js';
import { slotCount, slotOf, type Slot } from '../../../src/slots/slot.js';
import { MemoryNetwork } from '../../transport/memory-transport.js';
import { MemoryEngine, RaftLog } from '../../../storage/index.js';
import { quickRaft, smallLimits, tickMs } from '../../group/cluster.js';
import { SimulatedDisk } from '../../storage/raft-log/simulated-disk.js';
import { ManualClock } from '../../support/manual-clock.js';
import { bytes, text } from '../support/command-texts.js';
import { linearizable, RecordedCall } from '../support/served-shard.js';
import { MemoryLink } from './memory-link.js';
import { textExecutor, type TextJob } from './text-jobs.js';

const shardIds = [1, 2, 3].map(groupId);
const nodeIds = [1, 2, 3].map(nodeId);
const slotsPerShard = Math.ceil(slotCount / shardIds.length);
export const entryBytesMax = MiB;

/** Returns a key of that shard, 1 to 3. Different names give different slots, as a rule. */
export function keyOn(shard: number, name = 'k'): string {
  for (let n = 0; ; n++) if (findFirstOwner(slotOf(bytes(name + n))) === shard) return name + n;
}

export function findFirstOwner(slot: Slot): GroupId {
  return groupId(1 + Math.floor(slot / slotsPerShard));
}

/** A state machine that applies no entry while it is paused. */
class PausableMachine extends ShardMachine {
  private resumed: Promise<void> | undefined;

  /** Returns the function that resumes it. */
  pause(): () => void {
    let resume = (): void => undefined;
    this.resumed = new Promise((resolve) => (resume = resolve));
    return resume;
  }

  override async apply(
    ...args: Parameters<ShardMachine['apply']>
  ): ReturnType<ShardMachine['apply']> {
    await this.resumed;
    return super.apply(...args);
  }
}

export interface WorldReplica {
  readonly node: NodeId;
  readonly group: Group<CommandResult>;
  readonly machine: PausableMachine;
  readonly shard: Shard;
}

export class World {
  readonly clock = new ManualClock();
  readonly network = new MemoryNetwork({ clock: this.clock });
  /** The slots that the link takes to have left their first shard. */
  readonly owners = new Map<Slot, GroupId>();
  readonly link = new MemoryLink(
    (key) => ({ slot: slotOf(key), shard: this.findOwner(key) }),
    (shard) => this.leader(shard).shard.transactions,
  );
  readonly replicas: WorldReplica[] = [];
  readonly logged: string[] = [];
  level = supportedClusterLevel;
  readonly features = new ClusterFeatures(() => this.level);
  slotsMax = Infinity;
  /** If false, coordinators behave as if their nodes had no replicas to read from. */
  hasLocalReplicas = true;
  private roundLimits: RoundLimits | undefined;
  private readonly hosts: Host[] = [];
  private fatal: Error | undefined;

  /** Starts a world in which node N leads shard N. */
  static async start(roundLimits?: RoundLimits): Promise<World> {
    const world = new World();
    world.roundLimits = roundLimits;
    for (const node of nodeIds) await world.startNode(node);
    await world.until('all shards exist', () =>
      world.replicas.every((r) => r.machine.isInitialized),
    );
    for (const id of shardIds) await world.elect(id, id);
    return world;
  }

  async close(): Promise<void> {
    for (const { shard } of this.replicas) shard.close();
    for (const host of this.hosts) void host.close();
    await this.clock.settle();
  }

  replica(shard: number, node: number): WorldReplica {
    const found = this.replicas.find((each) => each.group.id === shard && each.node === node);
    if (found === undefined) throw new Error(`node ${node} has no replica of shard ${shard}`);
    return found;
  }

  /** Returns the leader of the highest term. Throws KvError if there is none. */
  leader(shard: number): WorldReplica {
    const [leader] = this.replicas
      .filter(({ group }) => group.id === shard && group.isLeader)
      .sort((a, b) => b.group.term - a.group.term);
    if (leader !== undefined) return leader;
    throw new KvError('no leader', { code: 'KV_UNAVAILABLE', outcome: 'notApplied' });
  }

  /** Transfers the leadership of a shard to a node. */
  async elect(shard: number, node: number): Promise<void> {
    await this.until(`node ${node} leads shard ${shard}`, () => {
      for (const { group } of this.replicas)
        if (group.id === shard && group.isLeader && group.replica !== node)
          group.transferLeadership(replicaId(node));
      return this.replica(shard, node).shard.nowMs > 0;
    });
  }

  /** Submits a job to the leader of its first key's shard. */
  submit(job: TextJob): TextJob {
    const { shard } = this.leader(this.findOwner(job.keys[0] ?? bytes('')));
    shard.transactions.submit(job, textExecutor);
    return job;
  }

  /** Waits until a submitted job is answered. */
  async outcome(job: TextJob): Promise<TextJob> {
    await this.until('the job is answered', () => job.outcome !== undefined);
    return job;
  }

  /** Submits a job, and returns its result. */
  async run(job: TextJob): Promise<unknown> {
    return (await this.outcome(this.submit(job))).result;
  }

  /** Starts a write of a single slot. */
  write(shard: number, ...writes: readonly Write[]): RecordedCall<AppliedWrites> {
    const call = new RecordedCall<AppliedWrites>();
    this.leader(shard).shard.write(writes, call, call.done);
    return call;
  }

  /** Starts a linearizable read of a single key. */
  read(key: string): RecordedCall<ReadResult> {
    const call = new RecordedCall<ReadResult>();
    const { shard } = this.leader(this.findOwner(bytes(key)));
    shard.read([bytes(key)], linearizable, call, call.done);
    return call;
  }

  /** Waits until no lock or decision record is left, and then reads the keys one by one. */
  async finalValues(keys: readonly string[]): Promise<(string | undefined)[]> {
    await this.until('no lock or decision record is left', () =>
      this.replicas.every(({ machine }) => machine.locks.size + machine.decisions.size === 0),
    );
    const reads = keys.map((key) => this.read(key));
    await this.until('the reads', () => reads.every(({ answers }) => answers.length > 0));
    return reads.map(({ result }) => result.values[0] && text(result.values[0].value));
  }

  /** Waits for a promise while time passes. */
  async resolve<T>(promise: Promise<T>): Promise<T> {
    let isSettled = false;
    const mark = (): boolean => (isSettled = true);
    promise.then(mark, mark);
    await this.until('a promise is settled', () => isSettled);
    return promise;
  }

  async pass(ms: number): Promise<void> {
    await this.settle();
    for (let passed = 0; passed < ms; passed += tickMs) {
      this.clock.jump(tickMs);
      await this.settle();
    }
  }

  /** Lets everything happen that needs no time. */
  async settle(): Promise<void> {
    await this.clock.settle();
    if (this.fatal !== undefined) throw this.fatal;
  }

  async until(what: string, holds: () => boolean): Promise<void> {
    await this.settle();
    for (let ms = 0; !holds(); ms += tickMs) {
      expect(ms, `time until ${what}`).to.be.below(10_000);
      this.clock.jump(tickMs);
      await this.settle();
    }
  }

  private findOwner(key: Uint8Array): GroupId {
    return this.owners.get(slotOf(key)) ?? findFirstOwner(slotOf(key));
  }

  private readonly onFatal = (error: Error): void => {
    this.fatal ??= error;
  };

  private async startNode(node: NodeId): Promise<void> {
    const { clock, onFatal } = this;
    const engine = new MemoryEngine();
    const log = await RaftLog.open(
      {
        directory: '/raft',
        segmentBytes: 64 * 1024,
        tailBytesMax: MiB,
        heldSegmentsMax: 4,
        onFailure: onFatal,
      },
      { disk: new SimulatedDisk().mount(), schedule: clock.atEndOfTick.bind(clock) },
    );
    const host = new Host({
      node,
      log,
      engine,
      transport: this.network.attach(node),
      clock,
      tickMs,
      raft: { ...quickRaft, entryBytesMax, uncommittedBytesMax: 8 * MiB },
      limits: smallLimits,
      logLine: () => undefined,
      seed: node,
      onFatal,
    });
    this.hosts.push(host);
    for (const id of shardIds) await this.addReplica(host, engine, node, id);
    await host.start();
  }

  private async addReplica(
    host: Host,
    engine: MemoryEngine,
    node: NodeId,
    id: GroupId,
  ): Promise<void> {
    const { clock, onFatal } = this;
    const link: TransactionLink = {
      locate: (key) => this.link.locate(key),
      listPins: () => this.link.listPins(),
      leaderOf: (shard) => this.link.leaderOf(shard),
      nearestOf: (shard) => this.link.nearestOf(shard),
      openView: async (shard) =>
        this.hasLocalReplicas ? this.replica(shard, node).shard.transactions.openView() : undefined,
    };
    let machine: PausableMachine | undefined;
    const group = await host.addGroup<CommandResult>({
      id,
      replica: replicaId(node),
      firstMembers: nodeIds.map((each) => ({ id: replicaId(each), node: each })),
      createMachine: (prefix) => (machine = new PausableMachine(engine, prefix, clock)),
    });
    if (machine === undefined) throw new Error('the group has no state machine');
    const last = Math.min(id * slotsPerShard, slotCount) - 1;
    const shard = new Shard({
      group,
      machine,
      clock,
      link,
      onFatal,
      log: (level, _fields, message) => this.logged.push(`${level}: ${message}`),
      initialSlots: () => [{ first: (id - 1) * slotsPerShard, last }],
      features: this.features,
      roundLimits: this.roundLimits,
      isDiskFull: () => false,
      getSlotsMax: () => this.slotsMax,
    });
    this.replicas.push({ node, group, machine, shard });
  }
}
