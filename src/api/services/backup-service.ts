/**
 * Implements the Backup gRPC service. It opens point-in-time views of the shards that this node
 * leads, from which backups and restore points are read.
 */
import type {
  DrainShardReply,
  DrainShardRequest,
  OpenViewReply,
  OpenViewRequest,
  ReadChangesRequest,
  ReadJournalReply,
  ReadJournalRequest,
  ReadViewReply,
  ReadViewRequest,
  ReleaseViewReply,
  SlotInView,
  ViewRequest,
} from '../../../proto/messages.js';
import { invalid, messageOf, notAppliedError, type KvError } from '../../runtime/errors.js';
import type { BulkRateLimit } from '../../group/bulk-rate-limit.js';
import type { Cancel, Clock } from '../../runtime/clock.js';
import { barrierMsMax, type BackupSnapshot } from '../../shard/export/backup-snapshot.js';
import { isServing, SlotOwnership, type SlotState } from '../../shard/migration/slot-state.js';
import type { Shard } from '../../shard/shard.js';
import { toSlotOrPin, type Slot } from '../../slots/slot.js';
import type { AdminMethods } from '../grpc/method-table.js';

interface ViewLimits {
  /** A view is closed after being idle for this long, because it keeps obsolete files on disk. */
  readonly idleMsMax: number;
  /**
   * A shard keeps at most this many snapshots (views) open, counted separately for backups and for
   * restore points. Opening another closes the least recently used one.
   */
  readonly perShardMax: number;
  /**
   * After writes have resumed, the RPC that releases a shard's write barrier spends at most about this long on
   * computing the slots' checksums.
   */
  readonly checksumMsMax: number;
}

const backupViewLimits: ViewLimits = { idleMsMax: 3_600_000, perShardMax: 3, checksumMsMax: 4000 };
/** The views of restore points have their own limit, so that they never displace a backup's view. */
const pointViewLimits: ViewLimits = { idleMsMax: 30_000, perShardMax: 3, checksumMsMax: 200 };
const idleCheckIntervalMs = 10_000;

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
  readonly limits: ViewLimits;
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
      ReadJournal: (request) => this.readJournal(request as ReadJournalRequest),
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

  private async drainShard({ shardId, cancel }: DrainShardRequest): Promise<DrainShardReply> {
    if (cancel !== true) return { drained: await this.requireShard(shardId).drainForBackup() };
    this.options.shard(shardId)?.cancelDrainForBackup();
    return { drained: false };
  }

  private async openView(request: OpenViewRequest): Promise<OpenViewReply> {
    const { shardId, forPoint } = request;
    const barrierMs = request.barrierMs ?? barrierMsMax;
    if (barrierMs < 1 || barrierMs > barrierMsMax)
      throw invalid(`barrier_ms must be from 1 to ${barrierMsMax}, got ${barrierMs}`);
    const { clock } = this.options;
    const moment = await this.requireShard(shardId).openBackupSnapshot(barrierMs);
    const id = `${this.startedMs}-${++this.viewsOpened}`;
    const limits = forPoint === true ? pointViewLimits : backupViewLimits;
    const view = { id, shard: shardId, moment, limits, lastUsedMs: clock.monotonicMs() };
    this.views.set(id, view);
    this.closeDisplacedViews(view);
    return { viewId: id };
  }

  private closeDisplacedViews({ shard, limits }: OpenView): void {
    const similar = [...this.views.values()].filter(
      (view) => view.shard === shard && view.limits === limits,
    );
    for (const view of similar.slice(0, -limits.perShardMax)) this.closeView(view);
  }

  private async releaseWriteBarrier({ viewId }: ViewRequest): Promise<ReleaseViewReply> {
    const { moment, limits } = this.touchView(viewId);
    const kept = await moment.release();
    const checksums = await moment.readContentChecksums(limits.checksumMsMax);
    const { logTimeMs, states, untouched, journal } = moment;
    const heldMs = Math.ceil(moment.heldMs);
    const slots = Array.from(states, ([slot, state]) =>
      toSlotInView(slot, state, journal?.replacedIndexes.get(slot), checksums.find(slot)),
    );
    return { kept, logTimeMs, slots, untouched, heldMs, journal: journal?.position };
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

  /** The rate limit of bulk work does not apply here, because restore points must keep up with the writes. */
  private async readJournal(request: ReadJournalRequest): Promise<ReadJournalReply> {
    const { viewId, slots, afterIndex, cursor } = request;
    return this.touchView(viewId).moment.readJournal(slots.map(parseSlot), afterIndex, cursor);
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
      if (isDiskFull || nowMs - view.lastUsedMs > view.limits.idleMsMax) this.closeView(view);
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
function toSlotInView(
  slot: Slot,
  state: SlotState,
  replacedIndex: number | undefined,
  contentSum: number | undefined,
): SlotInView {
  const { ownership, epoch, change, checksum, migration, pins, keys, bytes } = state;
  const isHandedOver = ownership === SlotOwnership.handedOver;
  return {
    slot,
    epoch,
    change,
    sum: checksum,
    keys,
    bytes,
    replacedIndex,
    contentSum,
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
    'this view has ended: the node was restarted, its disk became nearly full, the backup paused for an hour ' +
      '(a restore point for 30 s), or newer backups took its place: begin the backup again',
  );
}
