/** The service Backup: moments of the shards that this node leads, read by `quorate backup create`. */
import type {
  OpenViewReply,
  OpenViewRequest,
  ReadViewReply,
  ReadViewRequest,
  ReleaseViewReply,
  SlotInView,
  ViewRequest,
} from '../../proto/backup-messages.js';
import { MiB } from '../bytes.js';
import { invalid, KvError, messageOf } from '../errors.js';
import type { Cancel, Clock } from '../observe/clock.js';
import { timeSlice } from '../observe/time-slice.js';
import type { Moment } from '../shard/backup-snapshot.js';
import { isServing, SlotOwnership, type SlotState } from '../shard/migration/slot-state.js';
import type { Shard } from '../shard/shard.js';
import { toSlotOrPin, type Slot } from '../slots/slot.js';
import type { AdminMethods } from './endpoints/grpc-server.js';

/** A view that is left alone for so long ends, ms: it keeps old files on the disk. */
const idleMsMax = 3_600_000;
const lookEveryMs = 10_000;
/** Views of one shard. One more ends the one that was left alone for the longest time. */
const viewsMax = 3;
/** Slots of one reply follow each other until it has so many bytes. */
const replyBytes = MiB;

export interface BackupServiceOptions {
  readonly clock: Clock;
  /** Undefined: this node has no replica of it. */
  readonly shard: (id: number) => Shard | undefined;
  readonly isDiskFull: () => boolean;
}

/** Besides those that serve: it will serve again, or has what a pin or hash slot does not have yet. */
const owners: ReadonlySet<SlotOwnership> = new Set([
  SlotOwnership.frozen,
  SlotOwnership.filling,
  SlotOwnership.draining,
]);
const noBytes = new Uint8Array();

interface OpenView {
  readonly id: string;
  readonly shard: number;
  readonly moment: Moment;
  usedMs: number;
}

export class BackupService {
  /** The one that was used last comes last. */
  private readonly views = new Map<string, OpenView>();
  private readonly options: BackupServiceOptions;
  private readonly stop: Cancel;
  /** In the name of each view, so that none of an earlier process is taken for it. */
  private readonly startedMs: number;
  private opened = 0;

  constructor(options: BackupServiceOptions) {
    this.options = options;
    this.startedMs = options.clock.wallMs();
    this.stop = options.clock.every(lookEveryMs, () => {
      this.endIdle();
    });
  }

  /** The decoder of each method made its request of the very type that stands here. */
  get methods(): AdminMethods {
    return {
      Open: (request) => this.open(request as OpenViewRequest),
      Release: (request) => this.release(request as ViewRequest),
      Read: (request) => this.read(request as ReadViewRequest),
      Close: async (request) => {
        const view = this.views.get((request as ViewRequest).viewId);
        if (view !== undefined) this.end(view);
        return Promise.resolve({});
      },
    };
  }

  close(): void {
    this.stop();
    for (const view of this.views.values()) this.end(view);
  }

  private async open({ shardId }: OpenViewRequest): Promise<OpenViewReply> {
    const { clock, shard: shardOf, isDiskFull } = this.options;
    if (isDiskFull()) throw diskFull();
    const shard = shardOf(shardId);
    if (shard === undefined) throw invalid(`this node has no replica of shard ${shardId}`);
    const moment = await shard.openMoment();
    const id = `${this.startedMs}-${++this.opened}`;
    this.views.set(id, { id, shard: shardId, moment, usedMs: clock.monotonicMs() });
    const ofShard = [...this.views.values()].filter((view) => view.shard === shardId);
    for (const view of ofShard.slice(0, -viewsMax)) this.end(view);
    return { viewId: id };
  }

  private async release({ viewId }: ViewRequest): Promise<ReleaseViewReply> {
    const { moment } = this.use(viewId);
    const kept = await moment.release();
    const { logTimeMs, states, untouched } = moment;
    const heldMs = Math.ceil(moment.heldMs);
    return { kept, logTimeMs, slots: Array.from(states, slotInView), untouched, heldMs };
  }

  private async read({ viewId, slots, after }: ReadViewRequest): Promise<ReadViewReply> {
    const { moment } = this.use(viewId);
    const pause = timeSlice(this.options.clock);
    const parts: ReadViewReply['parts'] = [];
    let bytes = 0;
    for (const slot of slots) {
      const part = moment.read(slotNumbered(slot), parts.length === 0 ? after : noBytes);
      parts.push({ slot, ...part });
      bytes += part.records.byteLength;
      if (!part.end || bytes >= replyBytes) break;
      await pause();
      // This throws if the view has ended during the pause.
      this.use(viewId);
    }
    return { parts };
  }

  private use(id: string): OpenView {
    const view = this.views.get(id);
    if (view === undefined) throw ended();
    view.usedMs = this.options.clock.monotonicMs();
    this.views.delete(id);
    this.views.set(id, view);
    return view;
  }

  private endIdle(): void {
    const nowMs = this.options.clock.monotonicMs();
    const isDiskFull = this.views.size > 0 && this.options.isDiskFull();
    for (const view of this.views.values())
      if (isDiskFull || nowMs - view.usedMs > idleMsMax) this.end(view);
  }

  private end({ id, moment }: OpenView): void {
    this.views.delete(id);
    moment.close();
  }
}

function slotNumbered(number: number): Slot {
  try {
    return toSlotOrPin(number);
  } catch (error) {
    throw invalid(messageOf(error));
  }
}

function slotInView([slot, state]: readonly [Slot, SlotState]): SlotInView {
  const { ownership, epoch, change, sum, migration, pins } = state;
  const isHandedOver = ownership === SlotOwnership.handedOver;
  return {
    ...{ slot, epoch, change, sum, owned: isServing(state) || owners.has(ownership) },
    handedTo: isHandedOver ? (migration?.peer ?? 0) : 0,
    pins: pins.map((pin) => ({ slot: pin.slot, key: pin.key, prefix: pin.isPrefix })),
  };
}

function diskFull(): KvError {
  return new KvError(
    'the disk of this node is nearly full, and a backup would keep old files on it: free space there, or let another ' +
      'node lead the shard',
    { code: 'KV_DISK_FULL', outcome: 'notApplied' },
  );
}

function ended(): KvError {
  return new KvError(
    'this view has ended: the node was restarted, its disk became nearly full, the backup paused for an hour, or ' +
      'newer backups took its place: begin the backup again',
    { code: 'KV_INVALID', outcome: 'notApplied' },
  );
}
