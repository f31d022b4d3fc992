/**
 * Imports slots from a backup into one shard of a new cluster. It sends the same steps as the
 * source of a migration: `importBegin`, chunks of records, `seal` and `activate`.
 */
import { ByteReader, ByteWriter, KiB, MiB } from '../runtime/bytes.js';
import type { QuorateClient } from '../client/index.js';
import { hasFeature } from '../config/level.js';
import {
  encodeStep,
  buildStepArgs,
  type ChunkPart,
  type MigrationStep,
  type ScanProgress,
  type SlotStepKind,
  type SlotStepArgs,
} from '../shard/migration/migration-step.js';
import {
  decodeSlotState,
  hasImportedChanges,
  SlotOwnership,
  type SlotState,
} from '../shard/migration/slot-state.js';
import { changeNumberGap } from '../shard/apply/commands/apply-advance.js';
import { RecordCursor } from '../shard/export/backup-records.js';
import type { Slot } from '../slots/slot.js';
import { Unhealthy, UsageError } from '../runtime/command-errors.js';
import type { BackupRepository } from './repository.js';
import type { Manifest, SlotChain } from './manifest.js';
import { decodeRecords, type RecordTotals } from './records.js';
import { SlotChainReader } from './slot-chain-reader.js';

/** The backed-up data of a hash slot, including its keys that were pinned to slots of their own. */
export interface HashSlotData {
  readonly slot: Slot;
  /**
   * The highest change number (a slot's write counter) of the hash slot and of its pinned keys'
   * slots.
   */
  readonly change: number;
  /** The shard's replicated clock at the time of the backup, in Unix milliseconds. */
  readonly logTimeMs: number;
  readonly totals: RecordTotals;
  /** The locations of the records of the hash slot and of each of its pins. */
  readonly chains: readonly SlotChain[];
}

export interface ImportOptions {
  readonly client: Pick<QuorateClient, 'stepMigration'>;
  readonly shardId: number;
  /** The cluster level of the new cluster, which decides whether records travel in packed chunks. */
  readonly level: number;
  readonly repository: BackupRepository;
  readonly manifest: Manifest;
  /** Called with each batch of slots that now serve requests. */
  readonly onDone: (hashSlots: readonly HashSlotData[]) => void;
}

/** The migration id that cluster bootstrap reserves for a restore. */
const restoreMigrationId = 1;
/**
 * The source shard id in the migration steps of a restore. The data comes from files, so the id is
 * 0, which no real shard has.
 */
const sourceShardId = 0;
const chunkBytesMax = 512 * KiB;
const chunkRecordsMax = 2048;
/** The size limits of a batch of slots, which begin to serve together. */
const batchSlotsMax = 256;
const batchBytesMax = 64 * MiB;

export class ShardImport {
  private readonly options: ImportOptions;

  constructor(options: ImportOptions) {
    this.options = options;
  }

  /**
   * Imports the slots, skipping records that the shard already has. Rejects with UsageError if the
   * shard holds other data.
   */
  async run(hashSlots: readonly HashSlotData[]): Promise<void> {
    const { repository, manifest } = this.options;
    const chains = hashSlots.flatMap((hashSlot) => hashSlot.chains);
    const reader = new SlotChainReader(repository.store, manifest.packs, chains);
    for (const batch of splitIntoBatches(hashSlots)) {
      const states = await this.executeSteps(batch, [
        buildMigrationStep('importBegin', batch.map(buildSlotStepArgs)),
      ]);
      const open = batch.flatMap((hashSlot, n) => this.findPendingImport(hashSlot, states[n]));
      if (open.length > 0) await this.importSlots(open, reader);
      this.options.onDone(batch);
    }
  }

  /**
   * Returns the slot with its import progress. Returns nothing if its import has finished, even if
   * the slot has migrated since.
   */
  private findPendingImport(
    hashSlot: HashSlotData,
    state: SlotState | undefined,
  ): readonly PendingImport[] {
    if (state?.migration?.id === restoreMigrationId) {
      const { cursor, copied } = state.migration;
      const sent = cursor.byteLength === 0 ? 0 : new ByteReader(cursor).u64();
      const acceptsPacked = copied || !hasImportedChanges(state.migration);
      return [{ ...hashSlot, copied, sent, acceptsPacked }];
    }
    if (state !== undefined && state.lastEndedMigration >= restoreMigrationId) return [];
    throw new UsageError(
      `slot ${hashSlot.slot} has data that is not from a backup: restore into new nodes, with empty data directories and ` +
        'this version of Quorate',
    );
  }

  private async importSlots(
    hashSlots: readonly PendingImport[],
    reader: SlotChainReader,
  ): Promise<void> {
    const isPacked =
      hasFeature(this.options.level, 'packedChunks') &&
      hashSlots.every((each) => each.acceptsPacked);
    let [parts, bytes]: [ScanPart[], number] = [[], 0];
    for (const hashSlot of hashSlots)
      for await (const part of readScanParts(hashSlot, reader)) {
        parts.push(part);
        bytes += part.records.length;
        if (bytes < chunkBytesMax) continue;
        await this.executeSteps([], [buildScanStep(parts, isPacked)]);
        [parts, bytes] = [[], 0];
      }
    if (parts.length > 0) await this.executeSteps([], [buildScanStep(parts, isPacked)]);
    const ends = hashSlots.map((hashSlot) => ({
      ...buildSlotStepArgs(hashSlot),
      change: hashSlot.change + changeNumberGap,
    }));
    // The changes need a later request than the records. A busy leader may reject one step of a
    // request and accept the next, and it ignores packed chunks that arrive after a change (D84).
    const ready = await this.executeSteps(hashSlots, [
      buildChangesStep(hashSlots),
      buildMigrationStep('seal', ends),
    ]);
    for (const [n, hashSlot] of hashSlots.entries()) this.verifyImportedSlot(hashSlot, ready[n]);
    const active = await this.executeSteps(hashSlots, [buildMigrationStep('activate', ends)]);
    const inactive = hashSlots.find(
      (_, n) => (active[n]?.lastEndedMigration ?? 0) < restoreMigrationId,
    );
    if (inactive !== undefined)
      throw new Unhealthy(`slot ${inactive.slot} does not serve yet: repeat the same command`);
  }

  private verifyImportedSlot({ slot, totals }: HashSlotData, state: SlotState | undefined): void {
    if (state === undefined || state.lastEndedMigration >= restoreMigrationId) return;
    if (state.ownership !== SlotOwnership.ready)
      throw new Unhealthy(
        `slot ${slot} is not complete, perhaps because another restore is running: repeat the same command when it has ended`,
      );
    if (state.keys === totals.keys && state.checksum === totals.sum) return;
    const { id } = this.options.manifest;
    throw new Unhealthy(
      `slot ${slot} has ${state.keys} keys, which differ from the ${totals.keys} of backup ${id}, and does not serve: ` +
        'check the backup with quorate backup verify, and restore it into new nodes',
    );
  }

  /**
   * Executes migration steps on the shard's leader, and returns the resulting states of the given
   * slots.
   */
  private async executeSteps(
    hashSlots: readonly HashSlotData[],
    steps: readonly MigrationStep[],
  ): Promise<readonly SlotState[]> {
    const { client, shardId } = this.options;
    const encoded = steps.map((step) => {
      const writer = new ByteWriter();
      encodeStep(writer, step);
      return writer.finish();
    });
    const slots = hashSlots.map(({ slot }) => slot);
    const { states } = await client.stepMigration({ shardId, steps: encoded, slots });
    return states.map(decodeSlotState);
  }
}

interface PendingImport extends HashSlotData {
  /** True if the shard has received all records of the slot. */
  readonly copied: boolean;
  /** The number of records that the shard has received. */
  readonly sent: number;
  /**
   * False if a concurrent restore has raised the slot's change number before its last record. The
   * shard then ignores packed chunks for the slot.
   */
  readonly acceptsPacked: boolean;
}

/** Groups small slots into batches. A large slot gets a batch of its own. */
function* splitIntoBatches(hashSlots: readonly HashSlotData[]): Generator<readonly HashSlotData[]> {
  let [batch, bytes]: [HashSlotData[], number] = [[], 0];
  for (const hashSlot of hashSlots) {
    const isFull = batch.length === batchSlotsMax || bytes + hashSlot.totals.bytes > batchBytesMax;
    if (batch.length > 0 && isFull) {
      yield batch;
      [batch, bytes] = [[], 0];
    }
    batch.push(hashSlot);
    bytes += hashSlot.totals.bytes;
  }
  if (batch.length > 0) yield batch;
}

/** Consecutive records of a slot. A backup stores them in the encoding of a packed chunk. */
interface ScanPart extends ScanProgress {
  readonly slot: Slot;
  readonly records: Uint8Array;
}

/**
 * Yields the records that the shard does not have yet. The import cursor is the number of records
 * already sent.
 */
async function* readScanParts(
  { slot, chains, sent, copied }: PendingImport,
  reader: SlotChainReader,
): AsyncGenerator<ScanPart> {
  if (copied) return;
  let [recordsRead, after] = [0, sent];
  // A part is held back until the next record is read, which tells whether it ends the slot.
  let held: ScanPart | undefined;
  for await (const block of reader.readAll(chains)) {
    let start = 0;
    for (const record = new RecordCursor(block); record.advance();) {
      if (record.isTombstone) throw new RangeError('only an increment may contain tombstones');
      const end = record.endOffset;
      if (++recordsRead <= sent) start = end;
      const isFull = end - start >= chunkBytesMax || recordsRead - after >= chunkRecordsMax;
      if (end === start || (!isFull && end < block.length)) continue;
      if (held !== undefined) yield held;
      const cursors = { after: encodeCursor(after), next: encodeCursor(recordsRead) };
      held = { slot, ...cursors, end: false, records: block.subarray(start, end) };
      [start, after] = [end, recordsRead];
    }
  }
  const cursor = encodeCursor(after);
  yield {
    ...(held ?? { slot, after: cursor, next: cursor, records: new Uint8Array() }),
    end: true,
  };
}

function buildScanStep(parts: readonly ScanPart[], isPacked: boolean): MigrationStep {
  if (!isPacked)
    return buildChunkStep(
      parts.map(({ slot, after, next, end, records }) => ({
        slot,
        progress: { kind: 'scan', after, next, end },
        records: [...decodeRecords(records)],
      })),
    );
  return {
    kind: 'packedChunk',
    id: restoreMigrationId,
    peer: sourceShardId,
    parts: parts.map(({ slot, after, next, end, records: { length } }) => ({
      slot,
      after,
      next,
      end,
      length,
    })),
    records: Buffer.concat(parts.map(({ records }) => records)),
  };
}

/**
 * Builds the step that raises the slots' change numbers. The old cluster may have issued more after
 * the backup, and no revision or fencing token may be issued twice.
 */
function buildChangesStep(hashSlots: readonly HashSlotData[]): MigrationStep {
  return buildChunkStep(
    hashSlots.map(({ slot, change }) => ({
      slot,
      progress: { kind: 'changes', after: change, through: change + changeNumberGap },
      records: [],
    })),
  );
}

function buildChunkStep(parts: readonly ChunkPart[]): MigrationStep {
  return { kind: 'chunk', id: restoreMigrationId, peer: sourceShardId, parts };
}

function buildSlotStepArgs({ slot, change, logTimeMs }: HashSlotData): SlotStepArgs {
  return buildStepArgs(slot, { epoch: 1, change, logTimeMs });
}

function buildMigrationStep(kind: SlotStepKind, slots: readonly SlotStepArgs[]): MigrationStep {
  return { kind, id: restoreMigrationId, peer: sourceShardId, slots };
}

/**
 * Encodes a record count as an import cursor. Zero is the empty cursor, with which every new import
 * starts.
 */
function encodeCursor(sent: number): Uint8Array {
  const writer = new ByteWriter();
  if (sent > 0) writer.u64(sent);
  return writer.finish();
}
