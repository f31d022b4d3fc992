/** A model of two shards with key journals, which answers the RPCs of the Backup service. */
import type {
  OpenViewRequest,
  ReadChangesRequest,
  ReadJournalRequest,
  TermStart,
} from '../../../proto/messages.js';
import type { ClusterAccess } from '../../../src/backup/cut/cut.js';
import type { ReplicaChecks } from '../../../src/backup/cut/open-snapshots.js';
import { computeTotals } from '../../../src/backup/format/records.js';
import { encodeChangeList } from '../../../src/shard/export/backup-records.js';
import type { MigrationRecord } from '../../../src/shard/migration/migration-step.js';
import { slotCount, slotOf } from '../../../src/slots/slot.js';
import { ManualClock } from '../../support/manual-clock.js';
import { createStringRecord, encodeRecords } from '../support/fake-cut.js';

interface ModelSlot {
  readonly shard: number;
  readonly epoch: number;
  readonly change: number;
  readonly replacedIndex: number;
  readonly records: readonly MigrationRecord[];
}

interface View {
  readonly shard: number;
  readonly index: number;
  readonly logTimeMs: number;
  readonly slots: ReadonlyMap<number, ModelSlot>;
}

/** The session records of every slot have this checksum. */
const sessionSum = 77;

type Request = OpenViewRequest & ReadChangesRequest & ReadJournalRequest;

export class JournaledCluster implements ClusterAccess {
  readonly clock = new ManualClock();
  readonly views = new Map<string, View>();
  /** The barrier that each cut has asked of shard 1. */
  readonly barriersMs: number[] = [];
  /** The records of all slots at each log index at which a view was opened. */
  readonly history = new Map<number, Buffer>();
  identity = 'model/1';
  checks: ReplicaChecks = { lastDamageMs: 0, checkedMs: undefined };
  journal = { generation: 0, floor: 0, recording: true };
  /** Both shards share this log index, which every change raises. */
  index = 0;
  /** A cut fails if its barrier is shorter than this time. */
  neededBarrierMs = 0;
  /** If true, the second page of each journal reports a gap. */
  hasLateGap = false;
  /** The size that each slot claims to have. */
  slotBytes = 100;
  /** If false, the leaders report neither content checksums nor term starts, like those of release 0.5.0. */
  isUpgraded = true;
  /** Damage has made the checksum of every slot wrong by this amount. */
  checksumError = 0;
  /** Both shards share this log time, which every change sets to the clock's time. */
  private logTimeMs = 0;
  private readonly termStarts: TermStart[] = [];
  private isNewTerm = false;
  private readonly slots = new Map<number, ModelSlot>();
  private readonly entries: { index: number; shard: number; slot: number; key: string }[] = [];
  private viewsOpened = 0;

  /** Writes a key, or deletes it if there is no value. */
  write(key: string, value?: string): void {
    const others = this.findSlot(key).records.filter((record) => !hasKey(record, key));
    const change = this.index + 1;
    const added = value === undefined ? [] : [createStringRecord(key, value, change)];
    this.update(key, {
      change,
      records: [...others, ...added].sort((a, b) => Buffer.compare(a.key, b.key)),
    });
    this.entries.push({
      index: change,
      shard: this.findSlot(key).shard,
      slot: slotOf(Buffer.from(key)),
      key,
    });
  }

  /** Writes a key without an entry in the journal. */
  writeUnlisted(key: string, value: string): void {
    this.write(key, value);
    this.entries.pop();
  }

  elect(): void {
    this.isNewTerm = true;
  }

  /** Copies all disks, and returns a function that puts the cluster back to that copy. */
  copyDisks(): () => void {
    const { index, logTimeMs } = this;
    const [slots, entries, terms] = [[...this.slots], this.entries.length, this.termStarts.length];
    return () => {
      Object.assign(this, { index, logTimeMs, slots: new Map(slots) });
      this.entries.length = entries;
      this.termStarts.length = terms;
      this.clock.stall(1000);
      this.elect();
    };
  }

  /** Moves the slot of a key to the other shard. */
  migrate(key: string): void {
    const { shard, epoch } = this.findSlot(key);
    this.update(key, { shard: 3 - shard, epoch: epoch + 1 });
  }

  /** Empties the slot of a key. */
  flush(key: string): void {
    this.update(key, { records: [], change: this.index + 1, replacedIndex: this.index + 1 });
  }

  findLeaders(): ReturnType<ClusterAccess['findLeaders']> {
    const { identity, checks } = this;
    const leaders = new Map([1, 2].map((shard) => [shard, `node-${shard}`]));
    return Promise.resolve({ clusterId: 'model', identity, checks, leaders });
  }

  callNode: ClusterAccess['callNode'] = async (_, { path, reply }, request) => {
    const answer = await Promise.resolve(this.answer(path.replace(/.*\//, ''), request as Request));
    return reply.decode(reply.encode(answer as never));
  };

  sleep = (ms: number): Promise<void> => Promise.resolve(this.clock.stall(Math.ceil(ms)));
  startInterval: ClusterAccess['startInterval'] = (ms, run) => this.clock.every(ms, run);
  wallMs = (): number => this.clock.wallMs();
  random = (): number => 0.5;

  private findSlot(key: string): ModelSlot {
    const slot = slotOf(Buffer.from(key));
    return (
      this.slots.get(slot) ?? {
        shard: 1 + (slot % 2),
        epoch: 1,
        change: 0,
        replacedIndex: 0,
        records: [],
      }
    );
  }

  private update(key: string, fields: Partial<ModelSlot>): void {
    const [index, beforeMs, afterMs] = [++this.index, this.logTimeMs, this.clock.wallMs()];
    if (this.isNewTerm)
      this.termStarts.push({ term: this.termStarts.length + 2, index, beforeMs, afterMs });
    this.isNewTerm = false;
    this.logTimeMs = afterMs;
    this.slots.set(slotOf(Buffer.from(key)), { ...this.findSlot(key), ...fields });
  }

  private answer(method: string, request: Request): object {
    if (method === 'Drain') return { drained: true };
    if (method === 'Open') return this.openView(request);
    const view = this.views.get(request.viewId);
    if (view === undefined) throw new Error(`${method} names a view that is closed`);
    if (method === 'Release') return this.describeView(view);
    if (method === 'ReadJournal') return this.readJournal(view, request);
    if (method === 'Close') {
      this.views.delete(request.viewId);
      return {};
    }
    const parts = request.slots.map((slot, n) => {
      const all = encodeRecords(view.slots.get(slot)?.records ?? []);
      const records = method === 'Read' ? all : encodeChangeList(all, request.since[n] ?? 0, true);
      return { slot, records, end: true };
    });
    return { parts };
  }

  private openView({ shardId: shard, barrierMs }: Request): object {
    const viewId = String(++this.viewsOpened);
    const slots = [...this.slots].sort(([a], [b]) => a - b);
    this.views.set(viewId, {
      shard,
      index: this.index,
      logTimeMs: this.logTimeMs,
      slots: new Map(slots),
    });
    this.history.set(this.index, encodeRecords(slots.flatMap(([, { records }]) => records)));
    if (shard === 1) this.barriersMs.push(barrierMs ?? 1000);
    return { viewId };
  }

  private describeView({ shard, index, logTimeMs, slots }: View): object {
    const own = [...slots].filter(([, state]) => state.shard === shard);
    return {
      kept: (this.barriersMs.at(-1) ?? 0) >= this.neededBarrierMs,
      untouched: shard === 1 ? slotCount - slots.size : 0,
      logTimeMs,
      journal: {
        ...this.journal,
        appliedIndex: index,
        termStarts: this.isUpgraded ? this.termStarts : [],
      },
      slots: own.map(([slot, { records, ...state }]) => {
        const { keys, sum } = computeTotals(encodeRecords(records));
        const contentSum = sum + this.checksumError;
        const sums = { sum: contentSum + sessionSum, ...(this.isUpgraded && { contentSum }) };
        return { ...state, slot, owned: true, keys, ...sums, bytes: this.slotBytes };
      }),
    };
  }

  /** Each page has one entry of the journal, and continues the run if its slot is higher than the last. */
  private readJournal(view: View, { afterIndex, slots, cursor }: Request): object {
    const entries = this.entries.filter(
      ({ index, shard, slot }) =>
        index > afterIndex && index <= view.index && shard === view.shard && slots.includes(slot),
    );
    const page = cursor.length;
    const entry = entries[page];
    if (page > 0 && this.hasLateGap) return { gap: true };
    if (entry === undefined) return { end: true };
    const { slot, key, index } = entry;
    const tombstone = { ...createStringRecord(key, '', index), stored: undefined };
    const record = view.slots.get(slot)?.records.find((each) => hasKey(each, key)) ?? tombstone;
    return {
      parts: [{ slot, records: encodeRecords([record]) }],
      next: Buffer.alloc(page + 1),
      continuesRun: slot > (entries[page - 1]?.slot ?? Infinity),
    };
  }
}

function hasKey(record: MigrationRecord, key: string): boolean {
  return Buffer.from(key).equals(record.key);
}
