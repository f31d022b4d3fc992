/** Copies the records of one restore point from the shards' snapshots into packs (data files). */
import type { ReadJournalReply } from '../../../proto/messages.js';
import { MiB } from '../../runtime/bytes.js';
import { groupBy } from '../../runtime/collections.js';
import { Unhealthy } from '../../runtime/command-errors.js';
import { runWorkers } from '../../runtime/parallel.js';
import { rpc } from '../../wire/rpc.js';
import type { ClusterCut } from '../cut/cut.js';
import {
  createSlotSources,
  readSnapshot,
  type ClusterAccess,
  type OpenSnapshot,
} from '../cut/open-snapshots.js';
import type { PointState } from '../points/point-state.js';
import { RunWriter, type SlotRecords, type WrittenRuns } from '../points/sorted-runs.js';
import type { BackupRepository } from '../format/repository.js';
import {
  contradictsJournal,
  countBytes,
  findJournalStarts,
  hasLogDiverged,
  planPoint,
  requireJournal,
  type CutSlot,
  type PointPlan,
} from './point-plan.js';

/** An incremental backup replaces a point whose whole copies exceed both this size and `copiedShareMax`. */
export const copiedBytesMax = 1024 * MiB;
/** A point may always copy this share of the cluster's data. */
const copiedShareMax = 0.25;
/**
 * A point copies at most this much from leaders that keep no journal. Every following point would
 * copy the same slots again, which would fill the repository.
 */
const unjournaledBytesMax = 16 * MiB;
/** A point reads only this many shards at a time, because each read takes several MiB of a node's memory. */
const concurrentShards = 4;

export interface PointRecords {
  readonly runs: WrittenRuns;
  readonly copiedSlots: readonly number[];
}

export interface RecordSource {
  readonly access: ClusterAccess;
  readonly cut: ClusterCut;
  readonly signal: AbortSignal;
  readonly warn: (line: string) => void;
}

/** A shard's journal has turned out to be incomplete while it was being read. */
class JournalGap extends Error {}

export class RecordCopier {
  private readonly repository: BackupRepository;
  private readonly previous: PointState;
  private readonly source: RecordSource;
  private readonly journalStarts: Map<number, number>;
  private readonly packPaths: string[] = [];

  constructor(repository: BackupRepository, previous: PointState, source: RecordSource) {
    this.repository = repository;
    this.previous = previous;
    this.source = source;
    this.journalStarts = findJournalStarts(previous.point.shards, source.cut.snapshots);
  }

  /**
   * Stores the changes since the previous point, or returns undefined if they need so many whole
   * copies that a backup is cheaper. A failure deletes the packs that were written.
   */
  async run(): Promise<PointRecords | undefined> {
    const { slots, snapshots } = this.source.cut;
    const positions = new Map(this.previous.point.shards.map((each) => [each.shard, each]));
    for (const snapshot of snapshots) {
      const position = positions.get(snapshot.shard);
      if (position !== undefined && hasLogDiverged(position, snapshot))
        this.distrustJournal(snapshot, 'its log has been put back to an earlier state');
    }
    const bytesMax = Math.max(copiedBytesMax, copiedShareMax * countBytes(slots));
    // This loop ends, because each gap removes a shard from `journalStarts`.
    for (;;) {
      const plan = planPoint(this.previous.slots, slots, this.journalStarts);
      limitUnjournaledCopies(plan);
      if (countBytes(plan.copied) > bytesMax) return undefined;
      try {
        const copiedSlots = plan.copied.map(({ state }) => state.slot);
        return { runs: await this.writeRuns(plan), copiedSlots };
      } catch (error) {
        await removePacks(this.repository, this.packPaths.splice(0));
        if (!(error instanceof JournalGap)) throw error;
      }
    }
  }

  private distrustJournal({ shard }: OpenSnapshot, reason: string): void {
    this.journalStarts.delete(shard);
    this.source.warn(
      `warning: shard ${shard} does not continue point ${this.previous.point.number}, because ${reason}; ` +
        'its changed slots are copied whole',
    );
  }

  private async writeRuns({ journaled, copied }: PointPlan): Promise<WrittenRuns> {
    const write = (path: string, bytes: Uint8Array): Promise<void> => {
      this.packPaths.push(path);
      return this.repository.store.write(path, bytes);
    };
    const writer = new RunWriter({ write }, this.previous.point.number + 1);
    await forEachShard(journaled, (slots, snapshot) => this.copyJournal(slots, snapshot, writer));
    await forEachShard(copied, (slots) => writer.writeRun(this.readWholeSlots(slots)));
    return writer.finish();
  }

  private async copyJournal(
    slots: readonly CutSlot[],
    snapshot: OpenSnapshot,
    writer: RunWriter,
  ): Promise<void> {
    const pages = this.readJournal(slots, snapshot);
    const named = new Set<number>();
    let page = await pages.next();
    async function* readRun(): AsyncGenerator<SlotRecords> {
      while (page.done !== true) {
        for (const { slot } of page.value.parts) named.add(slot);
        yield* page.value.parts;
        page = await pages.next();
        if (page.value?.continuesRun !== true) return;
      }
    }
    while (page.done !== true) await writer.writeRun(readRun());
    const missed = slots.find((each) => {
      const { slot } = each.state;
      return contradictsJournal(each, this.previous.slots.get(slot), named.has(slot));
    });
    if (missed === undefined) return;
    this.distrustJournal(
      snapshot,
      `its key journal does not explain the state of slot ${missed.state.slot}`,
    );
    throw new JournalGap();
  }

  private async *readJournal(
    slots: readonly CutSlot[],
    snapshot: OpenSnapshot,
  ): AsyncGenerator<ReadJournalReply, undefined> {
    const { access, signal } = this.source;
    const afterIndex = this.journalStarts.get(snapshot.shard) ?? 0;
    const request = { afterIndex, slots: slots.map(({ state }) => state.slot) };
    for (let cursor: Uint8Array = new Uint8Array(); ;) {
      signal.throwIfAborted();
      const page = await readSnapshot(access, snapshot, rpc.readJournal, { ...request, cursor });
      if (page.gap) {
        this.journalStarts.delete(snapshot.shard);
        throw new JournalGap();
      }
      yield page;
      if (page.end) return;
      cursor = page.next;
    }
  }

  private async *readWholeSlots(slots: readonly CutSlot[]): AsyncGenerator<SlotRecords> {
    const { access, signal } = this.source;
    for (const source of createSlotSources(access, slots))
      for await (const records of source.readChunks()) {
        signal.throwIfAborted();
        yield { slot: source.metadata.slot, records };
      }
  }
}

/** Deletes the packs of a point that was not committed. After a failure, `prune` deletes the rest. */
export async function removePacks(
  repository: BackupRepository,
  paths: readonly string[],
): Promise<void> {
  for (const path of paths) if (!(await repository.tryRemove(path))) return;
}

function forEachShard(
  slots: readonly CutSlot[],
  copy: (slots: readonly CutSlot[], snapshot: OpenSnapshot) => Promise<void>,
): Promise<void> {
  const shards = groupBy(slots, ({ snapshot }) => snapshot);
  return runWorkers(concurrentShards, shards, async (ownShards) => {
    for (const [snapshot, ownSlots] of ownShards) await copy(ownSlots, snapshot);
  });
}

function limitUnjournaledCopies({ copied }: PointPlan): void {
  const unjournaled = copied.filter(({ snapshot }) => !requireJournal(snapshot).recording);
  const [first] = unjournaled;
  if (first !== undefined && countBytes(unjournaled) > unjournaledBytesMax)
    throw new Unhealthy(
      `shard ${first.snapshot.shard} keeps no key journal at ${first.snapshot.address}: check that this node has ` +
        'free disk space, that the metadata group has a leader, and that no quorate backup run lacks --point-every',
    );
}
