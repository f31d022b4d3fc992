/**
 * Test support: runs the migration driver between two shards, with a manual clock. The target has one
 * replica. The source's leader is on node 1, and tests can give it followers.
 */
import { groupId, nodeId, type NodeId } from '../../raft/index.js';
import { MigrationDriver } from '../../src/cluster/migration/driver.js';
import type { LeaseCheckpoint } from '../../src/shard/migration/lease-checkpoint.js';
import type { MigrationSpec, SourceShard } from '../../src/cluster/migration/spec.js';
import { sumBy } from '../../src/runtime/collections.js';
import { Semaphore } from '../../src/runtime/semaphore.js';
import { KvError } from '../../src/runtime/errors.js';
import type { MetaCommand } from '../../src/meta/commands/schema.js';
import { slotOf, type Slot } from '../../src/slots/slot.js';
import type { MigrationStep } from '../../src/shard/migration/migration-step.js';
import { readPackedChunk } from '../../src/shard/export/packed-export.js';
import {
  readChangesPart,
  readScanPart,
  type ExportSource,
} from '../../src/shard/export/slot-export.js';
import type { SlotOwnership } from '../../src/shard/migration/slot-state.js';
import { ManualClock } from '../support/manual-clock.js';
import { bytes, put } from '../shard/support/command-texts.js';
import { Replica } from '../shard/support/replica.js';
import { sourceShard, targetShard, TwoShards } from '../shard/support/two-shards.js';

/** Interval at which a node checks its migrations. */
const lookEveryMs = 200;
const stepMs = 10;
/** Number of event-loop ticks needed to complete all work started at one instant. */
const turns = 12;

export class DrivenMigration {
  readonly clock = new ManualClock();
  readonly slot: Slot = slotOf(bytes('{a}'));
  readonly two = new TwoShards([this.slot]);
  readonly told: MetaCommand[] = [];
  order: MigrationSpec | undefined = {
    target: groupId(targetShard),
    slots: [{ first: this.slot, last: this.slot }],
    goal: 'go',
    canFail: true,
    bytesPerSecond: 1_000_000_000,
    distanceMs: 0,
    getMapEpoch: () => 0,
    freezeMsMax: 2000,
    giveUpMs: 10_000,
    pausedChangesMax: 100,
  };
  listCheckpoints: (bytesMax: number) => LeaseCheckpoint[] = () => [];
  /** The kinds of the steps in each request that the target has executed. */
  readonly requests: (readonly MigrationStep['kind'][])[] = [];
  isTargetAway: () => boolean = () => false;
  /** Delay until the target replies. */
  targetMs = 0;
  /** The peak total size of the packed chunks in flight. */
  peakBytesInFlight = 0;
  private bytesInFlight = 0;
  /** The target applies one request at a time, as its log would. */
  private readonly targetLog = new Semaphore(1);
  metadataIsAway = false;
  /** Steps in the source's log that its new leader has not applied yet. */
  unapplied: MigrationStep[] = [];
  /** Called after each step that the target has executed. */
  afterTarget: () => Promise<void> = () => Promise.resolve();
  /** The other voters of the source, by node. Each applies the leader's log when it is asked. */
  readonly followers = new Map<NodeId, Replica>();
  /** The errors with which followers answer, by node. */
  readonly followerErrors = new Map<NodeId, KvError>();
  /** The shards whose check the driver has requested. */
  readonly checkedShards: number[] = [];
  ended = false;
  readonly driver: MigrationDriver;

  constructor() {
    const { clock } = this;
    this.driver = new MigrationDriver({
      id: this.two.id,
      shard: this.source(),
      clock,
      log: () => undefined,
      spec: () => this.order,
      stepAtTarget: async (_target, steps, slots) => {
        if (this.isTargetAway()) throw away('the target');
        const size = sumBy(steps, (step) =>
          step.kind === 'packedChunk' ? step.records.length : 0,
        );
        this.bytesInFlight += size;
        this.peakBytesInFlight = Math.max(this.peakBytesInFlight, this.bytesInFlight);
        await this.targetLog.run(async () => {
          this.requests.push(steps.map(({ kind }) => kind));
          for (const step of steps) await this.two.step(this.two.target, step);
          await this.afterTarget();
        });
        if (this.targetMs > 0)
          await new Promise<void>((resolve) => clock.after(this.targetMs, resolve));
        this.bytesInFlight -= size;
        return new Map(slots.map((each) => [each, this.two.stateAt(this.two.target, each)]));
      },
      readReplicaSlots: async (node, _shard, slots) => {
        const error = this.followerErrors.get(node);
        if (error !== undefined) throw error;
        const { machine } = node === 1 ? this.two.source : await this.catchUp(node);
        return new Map(slots.map((each) => [each, machine.slotState(each)]));
      },
      requestCheck: (shard) => this.checkedShards.push(shard),
      proposeMetaCommand: (command) => {
        if (this.metadataIsAway) return Promise.reject(away('the metadata group'));
        this.told.push(command);
        if (command.kind === 'failMigration') this.change({ goal: 'drop' });
        if (command.kind === 'endMigration' || command.kind === 'moveSlots') this.order = undefined;
        return Promise.resolve();
      },
    });
  }

  /** Adds a follower that has applied the source's log so far. */
  addFollower(node: number): Promise<Replica> {
    this.followers.set(nodeId(node), Replica.fresh());
    return this.catchUp(node);
  }

  /** Lets a follower apply the rest of the source's log, and returns it. */
  async catchUp(node: number): Promise<Replica> {
    const follower = this.followers.get(nodeId(node));
    if (follower === undefined) throw new Error(`node ${node} has no replica`);
    await follower.apply(this.two.source.applied.slice(follower.index));
    return follower;
  }

  change(changes: Partial<MigrationSpec>): void {
    if (this.order !== undefined) this.order = { ...this.order, ...changes };
  }

  get atSource(): SlotOwnership {
    return this.two.stateAt(this.two.source).ownership;
  }

  get atTarget(): SlotOwnership {
    return this.two.stateAt(this.two.target).ownership;
  }

  async write(count: number, size: number): Promise<void> {
    const value = 'v'.repeat(size);
    for (let n = 0; n < count; n++)
      await this.two.source.one({ operation: put(`{a}${n}`, value), session: undefined });
  }

  begin(): void {
    void this.driver.run().then(() => (this.ended = true));
  }

  /**
   * Advances the clock until the condition holds or the limit is reached, and returns the elapsed
   * milliseconds.
   */
  async until(isSo: () => boolean, msMax = 60_000): Promise<number> {
    const { clock } = this;
    const sinceMs = clock.monotonicMs();
    for (let ms = 0; !isSo(); ms += stepMs) {
      for (let turn = 0; turn < turns; turn++) await new Promise((next) => setImmediate(next));
      if (ms >= msMax) return ms;
      clock.jump(stepMs);
      if (ms % lookEveryMs === 0) this.driver.wakeUp();
    }
    return clock.monotonicMs() - sinceMs;
  }

  async pass(ms: number): Promise<void> {
    await this.until(() => false, ms);
  }

  /** Waits until nothing is in progress. */
  async close(): Promise<void> {
    this.driver.close();
    await this.until(() => this.ended);
  }

  private source(): SourceShard {
    const { source } = this.two;
    const { engine, prefix, machine } = source;
    const at = (slot: Slot): ExportSource => {
      return { engine, prefix, slot, instance: machine.slotState(slot).instance };
    };
    const { followers } = this;
    return {
      id: groupId(sourceShard),
      get voterNodes() {
        return [nodeId(1), ...followers.keys()];
      },
      isLeader: true,
      leadership: 1,
      nowMs: 0,
      operations: 0,
      slotState: (slot) => machine.slotState(slot),
      slotsInMigration: machine.slotsInMigration,
      leases: { listForExport: (_slots, bytesMax) => this.listCheckpoints(bytesMax) },
      exports: {
        readPackedChunk: (positions, room) => readPackedChunk(machine, positions, room),
        readScanPart: (slot, cursor, room) => readScanPart(at(slot), cursor, room),
        readChangesPart: (slot, from, room) => readChangesPart(at(slot), from, room),
      },
      proposeMigrationStep: async (step) => {
        for (const earlier of this.unapplied.splice(0)) await this.two.step(source, earlier);
        return this.two.step(source, step, Math.floor(this.clock.wallMs()));
      },
    };
  }
}

export function away(who: string): KvError {
  return new KvError(`${who} is away`, { code: 'KV_UNAVAILABLE', outcome: 'notApplied' });
}
