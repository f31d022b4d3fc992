/**
 * Implements the Backup gRPC service. It opens point-in-time views of the shards that this node
 * leads, which `quorate backup create` then reads.
 */
import type {
  DrainShardReply,
  DrainShardRequest,
  OpenViewReply,
  OpenViewRequest,
  ReadChangesRequest,
  ReadViewReply,
  ReadViewRequest,
  ReleaseViewReply,
  SlotInView,
  ViewRequest,
} from '../../../proto/messages.js';
import { invalid, messageOf, notAppliedError, type KvError } from '../../runtime/errors.js';
import type { BulkRateLimit } from '../../group/bulk-rate-limit.js';
import type { Cancel, Clock } from '../../runtime/clock.js';
import type { BackupSnapshot } from '../../shard/export/backup-snapshot.js';
import { isServing, SlotOwnership, type SlotState } from '../../shard/migration/slot-state.js';
import type { Shard } from '../../shard/shard.js';
import { toSlotOrPin, type Slot } from '../../slots/slot.js';
import type { AdminMethods } from '../grpc/method-table.js';

/**
 * A view is closed after being idle for this long, because its engine snapshot keeps obsolete files
 * on disk.
 */
const viewIdleMsMax = 3_600_000;
const idleCheckIntervalMs = 10_000;
/**
 * The maximum number of open views per shard. Opening another closes the least recently used one.
 */
const viewsPerShardMax = 3;

export interface BackupServiceOptions {
  readonly clock: Clock;
  /** Returns the local replica of a shard, or undefined if this node has none. */
  readonly shard: (id: number) => Shard | undefined;
  readonly isDiskFull: () => boolean;
  readonly bulkRate: Pick<BulkRateLimit, 'wait'>;
}

/**
 * The states in which a shard does not serve a slot but still owns its data. A frozen slot may
 * resume serving if its migration is aborted. A pin (a dedicated slot for one key or prefix) that
 * is filling or draining holds keys that its hash slot does not have.
 */
const dataOwningStates: ReadonlySet<SlotOwnership> = new Set([
  SlotOwnership.frozen,
  SlotOwnership.filling,
  SlotOwnership.draining,
]);

/** A point-in-time view of one shard that a backup is reading. */
interface OpenView {
  readonly id: string;
  readonly shard: number;
  /** The snapshot of the shard from which this view reads. */
  readonly moment: BackupSnapshot;
  lastUsedMs: number;
}

export class BackupService {
  /** The open views by id, in least-recently-used order. */
  private readonly views = new Map<string, OpenView>();
  private readonly options: BackupServiceOptions;
  private readonly stopIdleCheck: Cancel;
  /**
   * The start time is part of every view id, so that an id from an earlier process is never
   * mistaken for a current one.
   */
  private readonly startedMs: number;
  private viewsOpened = 0;

  constructor(options: BackupServiceOptions) {
    this.options = options;
    this.startedMs = options.clock.wallMs();
    this.stopIdleCheck = options.clock.every(idleCheckIntervalMs, () => {
      this.closeIdleViews();
    });
  }

  /**
   * The RPC handlers. The casts are safe, because each request was decoded with its own method's
   * codec.
   */
  get methods(): AdminMethods {
    return {
      Drain: (request) => this.drainShard(request as DrainShardRequest),
      Open: (request) => this.openView(request as OpenViewRequest),
      Release: (request) => this.releaseWriteBarrier(request as ViewRequest),
      Read: (request) => this.readView(request as ReadViewRequest),
      ReadChanges: (request) => this.readChanges(request as ReadChangesRequest),
      Close: async (request) => {
        const view = this.views.get((request as ViewRequest).viewId);
        if (view !== undefined) this.closeView(view);
        return Promise.resolve({});
      },
    };
  }

  close(): void {
    this.stopIdleCheck();
    for (const view of this.views.values()) this.closeView(view);
  }

  private requireShard(shardId: number): Shard {
    const { shard: shardOf, isDiskFull } = this.options;
    if (isDiskFull()) throw diskFullError();
    const shard = shardOf(shardId);
    if (shard === undefined) throw invalid(`this node has no replica of shard ${shardId}`);
    return shard;
  }

  private async drainShard({ shardId }: DrainShardRequest): Promise<DrainShardReply> {
    return { drained: await this.requireShard(shardId).drainForBackup() };
  }

  private async openView({ shardId }: OpenViewRequest): Promise<OpenViewReply> {
    const { clock } = this.options;
    const moment = await this.requireShard(shardId).openBackupSnapshot();
    const id = `${this.startedMs}-${++this.viewsOpened}`;
    this.views.set(id, { id, shard: shardId, moment, lastUsedMs: clock.monotonicMs() });
    const shardViews = [...this.views.values()].filter((view) => view.shard === shardId);
    for (const view of shardViews.slice(0, -viewsPerShardMax)) this.closeView(view);
    return { viewId: id };
  }

  private async releaseWriteBarrier({ viewId }: ViewRequest): Promise<ReleaseViewReply> {
    const { moment } = this.touchView(viewId);
    const kept = await moment.release();
    const { logTimeMs, states, untouched } = moment;
    const heldMs = Math.ceil(moment.heldMs);
    return { kept, logTimeMs, slots: Array.from(states, toSlotInView), untouched, heldMs };
  }

  private async readView(
    { viewId, slots, after }: ReadViewRequest,
    since?: readonly number[],
  ): Promise<ReadViewReply> {
    const { moment } = this.touchView(viewId);
    const { parts, readBytes } = await moment.read(slots.map(parseSlot), after, since);
    await this.options.bulkRate.wait(readBytes);
    return { parts };
  }

  private async readChanges(request: ReadChangesRequest): Promise<ReadViewReply> {
    const { slots, since } = request;
    if (since.length !== slots.length) throw invalid('since must have one entry for each slot');
    return this.readView(request, since);
  }

  private touchView(id: string): OpenView {
    const view = this.views.get(id);
    if (view === undefined) throw viewClosedError();
    view.lastUsedMs = this.options.clock.monotonicMs();
    this.views.delete(id);
    this.views.set(id, view);
    return view;
  }

  private closeIdleViews(): void {
    const nowMs = this.options.clock.monotonicMs();
    const isDiskFull = this.views.size > 0 && this.options.isDiskFull();
    for (const view of this.views.values())
      if (isDiskFull || nowMs - view.lastUsedMs > viewIdleMsMax) this.closeView(view);
  }

  private closeView({ id, moment }: OpenView): void {
    this.views.delete(id);
    void moment.close();
  }
}

function parseSlot(number: number): Slot {
  try {
    return toSlotOrPin(number);
  } catch (error) {
    throw invalid(messageOf(error));
  }
}

/** Converts a slot's state to the message that describes the slot in a backup view. */
function toSlotInView([slot, state]: readonly [Slot, SlotState]): SlotInView {
  const { ownership, epoch, change, checksum, migration, pins } = state;
  const isHandedOver = ownership === SlotOwnership.handedOver;
  return {
    slot,
    epoch,
    change,
    sum: checksum,
    owned: isServing(state) || dataOwningStates.has(ownership),
    handedTo: isHandedOver ? (migration?.peer ?? 0) : 0,
    pins: pins.map((pin) => ({ slot: pin.slot, key: pin.key, prefix: pin.isPrefix })),
  };
}

function diskFullError(): KvError {
  return notAppliedError(
    'KV_DISK_FULL',
    'the disk of this node is nearly full, and a backup would keep old files on it: free space there, or let another ' +
      'node lead the shard',
  );
}

function viewClosedError(): KvError {
  return invalid(
    'this view has ended: the node was restarted, its disk became nearly full, the backup paused for an hour, or ' +
      'newer backups took its place: begin the backup again',
  );
}
