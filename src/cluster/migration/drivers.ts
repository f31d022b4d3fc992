/**
 * Runs a driver for each migration whose source shard this node leads. The topology supplies the
 * desired state. The slot states supply the actual progress, and reveal leftovers of migrations
 * that the topology no longer lists as open.
 */
import { groupId, type GroupId } from '../../../raft/index.js';
import type { MetaCommand } from '../../meta/commands/schema.js';
import { isEnded } from '../../meta/topology/migrations.js';
import { getSetting } from '../../meta/topology/settings.js';
import type { MigrationRecord, Topology } from '../../meta/topology/topology.js';
import type { Cancel, Clock } from '../../runtime/clock.js';
import type { Log } from '../../observe/log.js';
import { asError } from '../../runtime/errors.js';
import { isPin } from '../../slots/pins.js';
import type { Slot } from '../../slots/slot.js';
import { isMigrationSource } from '../../shard/migration/slot-state.js';
import { MigrationDriver } from './driver.js';
import type {
  MigrationStats,
  MigrationSpec,
  ReadReplicaSlots,
  SourceShard,
  StepAtTarget,
} from './spec.js';

export interface MigrationDriversOptions<S = SourceShard> {
  readonly clock: Clock;
  readonly log: Log;
  readonly topology: () => Topology;
  /** Returns the round trip to the farthest node, or 0 on a local network. */
  readonly getDistanceMs: () => number;
  /** Returns the shards that have a replica on this node. */
  readonly shards: () => Iterable<S>;
  /** Proposes migration steps to the target shard's Raft log. */
  readonly stepAtTarget: StepAtTarget;
  readonly readReplicaSlots: ReadReplicaSlots;
  /** Requests a check of a shard whose replicas may be damaged. */
  readonly requestCheck: (shard: GroupId) => void;
  readonly proposeMetaCommand: (command: MetaCommand) => Promise<void>;
  readonly onFatal: (error: Error) => void;
}

const reconcileIntervalMs = 200;
/**
 * The number of changes that a paused migration may accumulate. Each changed record costs its key
 * plus about 30 bytes in the engine.
 */
export const pausedChangesMax = 10_000_000;

export class MigrationDrivers {
  private readonly options: MigrationDriversOptions;
  private readonly drivers = new Map<number, MigrationDriver>();
  private readonly stopTimer: Cancel;
  private closed = false;

  constructor(options: MigrationDriversOptions) {
    this.options = options;
    this.stopTimer = options.clock.every(reconcileIntervalMs, () => {
      this.reconcile();
    });
  }

  /**
   * Starts missing drivers and wakes the running ones. Called periodically and after each topology
   * change.
   */
  reconcile(): void {
    if (this.closed) return;
    const { topology, shards } = this.options;
    const open = topology().migrations.filter((each) => !isEnded(each) && each.hasRun);
    for (const shard of shards()) {
      if (!shard.isLeader) continue;
      const ids = new Set(open.filter(({ source }) => source === shard.id).map(({ id }) => id));
      for (const slot of shard.slotsInMigration) {
        const id = findExportingMigration(shard, slot);
        if (id !== undefined) ids.add(id);
      }
      for (const id of ids) this.startDriver(id, shard);
    }
  }

  /**
   * Lists the statistics of the migrations that run on this node and have `shard` as their source.
   */
  *listStats(shard: GroupId): Generator<readonly [id: number, MigrationStats]> {
    for (const [id, driver] of this.drivers)
      if (driver.sourceId === shard) yield [id, driver.stats];
  }

  close(): void {
    this.closed = true;
    this.stopTimer();
    for (const driver of this.drivers.values()) driver.close();
  }

  private startDriver(id: number, shard: SourceShard): void {
    const known = this.drivers.get(id);
    if (known !== undefined) {
      known.wakeUp();
      return;
    }
    const spec = (): MigrationSpec | undefined => this.buildSpec(id, shard);
    const driver = new MigrationDriver({ ...this.options, id, shard, spec });
    this.drivers.set(id, driver);
    driver
      .run()
      .catch((error: unknown) => {
        // Errors are expected during shutdown, because the Raft log and the engine are already
        // closed.
        if (!this.closed) this.options.onFatal(asError(error));
      })
      .finally(() => {
        this.drivers.delete(id);
      });
  }

  private buildSpec(id: number, shard: SourceShard): MigrationSpec | undefined {
    // Stop driving if the local replica has been removed, even if it still claims to be the leader.
    if (![...this.options.shards()].includes(shard)) return undefined;
    const topology = this.options.topology();
    const record = topology.migrations.find((each) => each.id === id);
    const exportedSlots = [...shard.slotsInMigration].filter(
      (slot) => findExportingMigration(shard, slot) === id,
    );
    const { settings } = topology;
    const limits = {
      bytesPerSecond: record?.bytesPerSecond || getSetting(settings, 'migrationBytesPerSecond'),
      distanceMs: this.options.getDistanceMs(),
      getMapEpoch: (slot: Slot) => findMapEpoch(topology, slot),
      freezeMsMax: getSetting(settings, 'freezeMsMax'),
      giveUpMs: getSetting(settings, 'migrationGiveUpMs'),
      pausedChangesMax,
    };
    if (record !== undefined && !isEnded(record)) {
      const { target, slots, state } = record;
      const canFail = state !== 'cancelling' && state !== 'failing';
      return { ...limits, target, slots, goal: goalForState(record), canFail };
    }
    const [first] = exportedSlots;
    if (first === undefined) return undefined;
    const target: GroupId = groupId(shard.slotState(first).migration?.peer ?? 0);
    const slots = exportedSlots.map((slot) => ({ first: slot, last: slot }));
    // If the migration is newer than this node's topology, pause until the topology catches up.
    // Otherwise it has ended, and only cleanup remains.
    const goal = record === undefined && id >= topology.next.migration ? 'pause' : 'settle';
    return { ...limits, target, slots, goal, canFail: false };
  }
}

function findMapEpoch({ slots, pins }: Topology, slot: Slot): number {
  if (isPin(slot)) return pins.find((pin) => pin.slot === slot)?.epoch ?? 0;
  return slots.find(({ last }) => slot <= last)?.epoch ?? 0;
}

function goalForState({ state }: MigrationRecord): MigrationSpec['goal'] {
  if (state === 'running') return 'go';
  return state === 'cancelling' || state === 'failing' ? 'drop' : 'pause';
}

/**
 * Returns the id of the migration that is exporting the slot from this shard, or undefined if there
 * is none.
 */
function findExportingMigration(shard: SourceShard, slot: Slot): number | undefined {
  const { ownership, migration } = shard.slotState(slot);
  return isMigrationSource(ownership) ? migration?.id : undefined;
}
