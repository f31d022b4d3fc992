/**
 * Imports slots from a backup into one shard of a new cluster. It sends the same steps as the
 * source of a migration: `importBegin`, chunks of records, `seal` and `activate`.
 */
import { ByteReader, ByteWriter, KiB, MiB } from '../bytes.js';
import type { QuorateClient } from '../client/index.js';
import {
  countPartBytes,
  encodeStep,
  buildStepArgs,
  packedChunkLevel,
  packScanParts,
  type ChunkPart,
  type MigrationStep,
  type SlotStepKind,
  type SlotStepArgs,
} from '../shard/migration/migration-step.js';
import {
  decodeSlotState,
  hasImportedChanges,
  SlotOwnership,
  type SlotState,
} from '../shard/migration/slot-state.js';
import type { Slot } from '../slots/slot.js';
import { Unhealthy, UsageError } from '../command-errors.js';
import type { BackupRepository } from './repository.js';
import type { Manifest, SlotChain } from './manifest.js';
import { decodeRecords, type RecordTotals, type BackupRecord } from './records.js';
import { SlotReader } from './slot-reader.js';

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
/**
 * A restore raises each slot's change number (its write counter) by this amount. The old cluster
 * may have issued more numbers after the backup, and no revision or fencing token may be issued
 * twice.
 */
const changeNumberGap = 1e9;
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
    const reader = new SlotReader(repository.store, manifest.packs, chains);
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
    reader: SlotReader,
  ): Promise<void> {
    const isPacked =
      this.options.level >= packedChunkLevel && hashSlots.every((each) => each.acceptsPacked);
    let [parts, bytes]: [ChunkPart[], number] = [[], 0];
    for (const hashSlot of hashSlots) {
      for await (const part of this.readChunkParts(hashSlot, reader)) {
        parts.push(part);
        bytes += countPartBytes([part]);
        if (bytes < chunkBytesMax) continue;
        await this.executeSteps([], buildChunkSteps(parts, isPacked));
        [parts, bytes] = [[], 0];
      }
      const { slot, change } = hashSlot;
      const through = change + changeNumberGap;
      parts.push({ slot, progress: { kind: 'changes', after: change, through }, records: [] });
    }
    const ends = hashSlots.map((hashSlot) => ({
      ...buildSlotStepArgs(hashSlot),
      change: hashSlot.change + changeNumberGap,
    }));
    const chunks = buildChunkSteps(parts, isPacked);
    const ready = await this.executeSteps(hashSlots, [...chunks, buildMigrationStep('seal', ends)]);
    for (const [n, hashSlot] of hashSlots.entries()) this.verifyImportedSlot(hashSlot, ready[n]);
    const active = await this.executeSteps(hashSlots, [buildMigrationStep('activate', ends)]);
    const inactive = hashSlots.find(
      (_, n) => (active[n]?.lastEndedMigration ?? 0) < restoreMigrationId,
    );
    if (inactive !== undefined)
      throw new Unhealthy(`slot ${inactive.slot} does not serve yet: repeat the same command`);
  }

  /**
   * Yields the records that the shard does not have yet. The import cursor is the number of records
   * already sent.
   */
  private async *readChunkParts(
    { slot, chains, sent, copied }: PendingImport,
    reader: SlotReader,
  ): AsyncGenerator<ChunkPart> {
    if (copied) return;
    let [recordsToSkip, after] = [sent, sent];
    const buildPart = (records: readonly BackupRecord[], end: boolean): ChunkPart => {
      const next = after + records.length;
      const progress = {
        kind: 'scan',
        after: encodeCursor(after),
        next: encodeCursor(next),
        end,
      } as const;
      after = next;
      return { slot, progress, records };
    };
    for await (const block of reader.readAll(chains)) {
      let [records, bytes]: [BackupRecord[], number] = [[], 0];
      for (const record of decodeRecords(block)) {
        if (recordsToSkip > 0) {
          recordsToSkip--;
          continue;
        }
        records.push(record);
        bytes += record.key.byteLength + record.stored.byteLength;
        if (bytes < chunkBytesMax && records.length < chunkRecordsMax) continue;
        yield buildPart(records, false);
        [records, bytes] = [[], 0];
      }
      if (records.length > 0) yield buildPart(records, false);
    }
    yield buildPart([], true);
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

/** Builds the steps that carry the parts. A packed chunk holds only records, so changes follow it. */
function buildChunkSteps(parts: readonly ChunkPart[], isPacked: boolean): readonly MigrationStep[] {
  const ids = { id: restoreMigrationId, peer: sourceShardId };
  if (!isPacked) return [{ kind: 'chunk', ...ids, parts }];
  const scans = parts.filter(({ progress }) => progress.kind === 'scan');
  const changes = parts.filter(({ progress }) => progress.kind === 'changes');
  const packed: MigrationStep = { kind: 'packedChunk', ...ids, ...packScanParts(scans) };
  return changes.length === 0 ? [packed] : [packed, { kind: 'chunk', ...ids, parts: changes }];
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
