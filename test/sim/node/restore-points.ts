/**
 * Takes restore points during the faults of any simulation, with the code of `quorate backup run`.
 * While a point's cut is open, all its records are also read as a full backup reads them. After the
 * run, each point is merged as for a restore, and must equal those records byte for byte. The
 * shards' content checksums must match those records too, and no journal may be distrusted.
 */
import { deepStrictEqual } from 'node:assert/strict';
import type {
  OpenViewReply,
  OpenViewRequest,
  ReadJournalReply,
  ReleaseViewReply,
  ViewRequest,
} from '../../../proto/messages.js';
import { chooseSnapshotPerSlot } from '../../../src/backup/cut/cut-slots.js';
import type { Manifest, ManifestSlot } from '../../../src/backup/format/manifest.js';
import { createSlotSources, type OpenSnapshot } from '../../../src/backup/cut/open-snapshots.js';
import { materializePoint } from '../../../src/backup/points/materialize.js';
import { withScratch } from '../../../src/backup/points/scratch.js';
import { LogTail } from '../../../src/backup/recording/log-tail.js';
import {
  takeBackupPoint,
  takePoint,
  type BackupPoint,
  type PointContext,
} from '../../../src/backup/recording/take-point.js';
import { computeTotals } from '../../../src/backup/format/records.js';
import { BackupRepository } from '../../../src/backup/format/repository.js';
import { SlotChainReader } from '../../../src/backup/format/slot-chain-reader.js';
import type { Cut, SlotMetadata } from '../../../src/backup/cut/slot-source.js';
import { toManifestEntry, writeBackup } from '../../../src/backup/writing/write-backup.js';
import { noBytes } from '../../../src/runtime/bytes.js';
import { RecordCursor } from '../../../src/shard/export/backup-records.js';
import { slotCount } from '../../../src/slots/slot.js';
import { rpc } from '../../../src/wire/rpc.js';
import { KeyKind } from '../../../storage/index.js';
import { MemoryStore } from '../../backup/support/memory-store.js';
import type { Coverage } from '../coverage.js';
import { SimRandom } from '../random.js';
import { createClusterAccess, fetchSlots, isBackupRefusal, joinChunks } from './backup-access.js';
import { ClientCalls } from './clients/client-calls.js';
import { interruptJournals, reportSchedule } from './journal-faults.js';
import type { NodeOperator } from './node-operator.js';
import type { Companion } from './node-sim.js';
import type { NodeWorld } from './sim-node.js';

const place = 930;

export const pointsCovered = [
  'point compared',
  'point for a backup',
  'slot copied whole',
  'slot replaced',
  'journal too short',
  'journal of another leader',
  'journal of a pin',
  'value from a journal',
  'element from a journal',
  'garbage from a journal',
  'tombstone from a journal',
] as const;
export type PointCoverage = Coverage<(typeof pointsCovered)[number]>;

/** Holds what a full backup of a cut stores for one slot. */
interface FullSlot {
  readonly metadata: SlotMetadata;
  readonly records: Uint8Array;
}

interface TakenPoint {
  readonly number: number;
  readonly slots: readonly FullSlot[];
}

export class RestorePoints implements Companion {
  readonly damagesReplicas = false;
  private readonly world: NodeWorld;
  private readonly operator: NodeOperator;
  private readonly coverage: PointCoverage;
  private readonly random: SimRandom;
  private readonly context: PointContext;
  /** The first backup, on which all points are built. Its records are in memory. */
  private base: { readonly cut: Cut; readonly options: BackupPoint['options'] } | undefined;
  private readonly points: TakenPoint[] = [];
  private readonly warnings: string[] = [];
  private readonly shardsByView = new Map<string, number>();
  /** These snapshots form the cut that is being taken. */
  private snapshots: OpenSnapshot[] = [];
  private previousSnapshots: readonly OpenSnapshot[] = [];
  private fullSlots: readonly FullSlot[] = [];

  constructor(world: NodeWorld, operator: NodeOperator, coverage: PointCoverage) {
    this.world = world;
    this.operator = operator;
    this.coverage = coverage;
    this.random = new SimRandom(world.plan.seed ^ 0xd680);
    const calls = new ClientCalls(world, place, this.random.split());
    const access = createClusterAccess(world, operator, calls, this.random);
    this.context = {
      cluster: {
        access: {
          ...access,
          findLeaders: () => {
            this.snapshots = [];
            return access.findLeaders();
          },
          callNode: async (address, method, request, options) => {
            const reply = await access.callNode(address, method, request, options);
            this.observeCall(address, method.path, request, reply);
            return reply;
          },
        },
        // A point calls this between its cut and its first read, so later writes get time to interfere.
        fetchConfiguration: () => this.readFullSlots().then(() => undefined),
      },
      repository: new BackupRepository(new MemoryStore(world.plan.seed)),
      tail: new LogTail(),
      intervalMs: 1000,
      confirmation: { takenMs: Infinity, unconfirmed: new Set() },
      warn: (line) => this.warnings.push(line),
      signal: new AbortController().signal,
    };
  }

  async play(): Promise<void> {
    const { world, operator, random } = this;
    await reportSchedule(operator, true);
    const faults = interruptJournals(world, operator, random.split());
    while (world.isStormy) {
      await operator.pause(random.tailed(20, 1000));
      await this.tryPoint();
    }
    await faults;
    // Points must resume without an operator once the cluster has healed.
    while (!(await this.tryPoint())) await operator.pause(200);
  }

  /** Throws unless every point equals its full backup. Compression takes real time, so this follows the run. */
  async check(): Promise<void> {
    deepStrictEqual(this.warnings, []);
    if (this.base === undefined) return;
    const { cut, options } = this.base;
    const { manifest } = await writeBackup(this.context.repository, cut, options);
    for (const point of this.points) {
      for (const { metadata, records } of point.slots)
        if (metadata.contentSum !== undefined)
          deepStrictEqual(
            metadata.contentSum,
            computeTotals(records).sum,
            `checksum of slot ${metadata.slot}`,
          );
      await comparePoint(this.context.repository, manifest, point);
      this.coverage.count('point compared');
    }
  }

  private async tryPoint(): Promise<boolean> {
    const { context, random } = this;
    try {
      if (this.base === undefined || random.chance(0.1)) await this.takeBackupPoint();
      else
        deepStrictEqual(await takePoint(context, random.chance(0.7) ? 200 : 1000), {
          kind: 'stored',
        });
    } catch (error) {
      if (!isBackupRefusal(error)) throw error;
      this.world.trace.line(`no restore point: ${error.message}`);
      return false;
    }
    const { number = 0, copiedSlots = [] } = context.tail.state?.point ?? {};
    this.world.trace.line(`restore point ${number}`);
    this.points.push({ number, slots: this.fullSlots });
    if (copiedSlots.length > 0) this.coverage.count('slot copied whole');
    this.countInterruptions();
    this.previousSnapshots = this.snapshots;
    return true;
  }

  private async takeBackupPoint(): Promise<void> {
    const { cut, options } = await takeBackupPoint(this.context);
    try {
      this.base ??= { cut: await fetchSlots(cut), options };
      this.coverage.count('point for a backup');
    } finally {
      await cut.close();
    }
  }

  private async readFullSlots(): Promise<void> {
    const chosen = chooseSnapshotPerSlot(this.snapshots) ?? [];
    // A split leaves thousands of empty slots, and reading them would take most of a run's time.
    const filled = chosen.filter(({ state }) => state.bytes !== 0);
    const records = new Map<number, Buffer>();
    for (const source of createSlotSources(this.context.cluster.access, filled))
      records.set(source.metadata.slot, await joinChunks(source.readChunks()));
    this.fullSlots = chosen.map(({ metadata }) => ({
      metadata,
      records: records.get(metadata.slot) ?? noBytes,
    }));
  }

  /** Learns the snapshots of a cut from its calls, because `takePoint` does not return them. */
  private observeCall(address: string, path: string, request: object, reply: object): void {
    if (path === rpc.openView.path) {
      const view = `${address} ${(reply as OpenViewReply).viewId}`;
      this.shardsByView.set(view, (request as OpenViewRequest).shardId);
    } else if (path === rpc.releaseView.path) {
      const id = (request as ViewRequest).viewId;
      const shard = this.shardsByView.get(`${address} ${id}`) ?? 0;
      const { logTimeMs, slots, untouched, heldMs, journal } = reply as ReleaseViewReply;
      const state = { logTimeMs, slots, untouched, heldMs, journal };
      this.snapshots.push({ shard, address, id, isForPoint: true, ...state });
    } else if (path === rpc.readJournal.path)
      this.countRecords(address, request as ViewRequest, reply as ReadJournalReply);
  }

  private countRecords(address: string, { viewId }: ViewRequest, page: ReadJournalReply): void {
    const { coverage } = this;
    const shard = this.shardsByView.get(`${address} ${viewId}`);
    const previous = this.previousSnapshots.find((each) => each.shard === shard);
    for (const { slot, records } of page.parts) {
      if (previous?.address !== address) coverage.count('journal of another leader');
      if (slot >= slotCount) coverage.count('journal of a pin');
      for (const record = new RecordCursor(records); record.advance();)
        coverage.count(`${nameRecord(record)} from a journal`);
    }
  }

  private countInterruptions(): void {
    for (const { shard, journal, slots } of this.snapshots) {
      const previous = this.previousSnapshots.find((each) => each.shard === shard);
      const index = previous?.journal?.appliedIndex ?? Infinity;
      if ((journal?.floor ?? 0) > index) this.coverage.count('journal too short');
      if (slots.some(({ replacedIndex }) => (replacedIndex ?? 0) > index))
        this.coverage.count('slot replaced');
    }
  }
}

function nameRecord({
  isTombstone,
  kind,
}: RecordCursor): 'tombstone' | 'value' | 'element' | 'garbage' {
  if (isTombstone) return 'tombstone';
  if (kind === KeyKind.value) return 'value';
  return kind === KeyKind.element ? 'element' : 'garbage';
}

function comparePoint(
  source: BackupRepository,
  base: Manifest,
  { number, slots }: TakenPoint,
): Promise<void> {
  const describe = ({ slot, pin, epoch, change, shardSum }: Partial<ManifestSlot>): string =>
    JSON.stringify([slot, pin, epoch, change, shardSum]);
  return withScratch(async (scratch) => {
    const { repository, manifest } = await materializePoint(source, base, number, scratch);
    deepStrictEqual(
      manifest.slots.map(describe),
      slots.map(({ metadata }) => describe(toManifestEntry(metadata))),
    );
    const reader = new SlotChainReader(repository.store, manifest.packs, manifest.slots);
    for (const [n, { metadata, records }] of slots.entries())
      if (!(await joinChunks(reader.readAll(manifest.slots.slice(n, n + 1)))).equals(records))
        throw new Error(`point ${number} differs from a full backup in slot ${metadata.slot}`);
  });
}
