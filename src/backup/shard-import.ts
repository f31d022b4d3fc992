/**
 * Imports slots from a backup into one shard of a new cluster. It sends the same steps as the
 * source of a migration: `importBegin`, chunks of records, `seal` and `activate`.
 */
import { ByteReader, ByteWriter, KiB } from '../bytes.js';
import type { QuorateClient } from '../client/index.js';
import {
  bytesOfParts,
  encodeStep,
  noTerms,
  type ChunkPart,
  type MigrationStep,
  type SlotStepKind,
  type SlotTerms,
} from '../shard/migration/migration-step.js';
import { decodeSlotState, SlotOwnership, type SlotState } from '../shard/migration/slot-state.js';
import type { Slot } from '../slots/slot.js';
import { Unhealthy, UsageError } from '../command-errors.js';
import type { BackupFolder } from './repository.js';
import type { Manifest, Place } from './manifest.js';
import { PackReader } from './packs.js';
import { recordsIn, type Content, type SavedRecord } from './records.js';

/** The backed-up data of a hash slot, including the records of its pins. */
export interface SavedHome {
  readonly slot: Slot;
  /** The highest change number of the hash slot and its pins. */
  readonly change: number;
  readonly logTimeMs: number;
  readonly content: Content;
  readonly places: readonly Place[];
}

export interface ImportOptions {
  readonly client: Pick<QuorateClient, 'stepMigration'>;
  readonly shardId: number;
  readonly folder: BackupFolder;
  readonly manifest: Manifest;
  /** Called with each batch of slots that now serve requests. */
  readonly onDone: (homes: readonly SavedHome[]) => void;
}

/** The migration id that cluster bootstrap reserves for a restore. */
const migration = 1;
/** The id of the source shard. No real shard has id 0, and the data comes from files. */
const peer = 0;
/**
 * The gap that a restore adds to change numbers. The old cluster may have issued more after the
 * backup, and no revision or fencing token may be issued twice.
 */
const changesSkipped = 1e9;
const chunkBytes = 512 * KiB;
const chunkRecords = 2048;
/** The maximum number of small slots that are imported in one batch. */
const batchSlots = 256;

export class ShardImport {
  private readonly options: ImportOptions;

  constructor(options: ImportOptions) {
    this.options = options;
  }

  /**
   * Imports the slots, skipping records that the shard already has. Rejects with UsageError if the
   * shard holds other data.
   */
  async run(homes: readonly SavedHome[]): Promise<void> {
    const { folder, manifest } = this.options;
    const reader = new PackReader(folder.store, { packs: manifest.packs, slots: homes });
    for (const batch of batchesOf(homes)) {
      const states = await this.step(batch, [stepOf('importBegin', batch.map(termsOf))]);
      const open = batch.flatMap((home, n) => this.openPart(home, states[n]));
      if (open.length > 0) await this.bring(open, reader);
      this.options.onDone(batch);
    }
  }

  /**
   * Returns the slot with its import progress. Returns nothing if its import has finished, even if
   * the slot has migrated since.
   */
  private openPart(home: SavedHome, state: SlotState | undefined): readonly OpenHome[] {
    if (state?.migration?.id === migration) {
      const { cursor, copied } = state.migration;
      return [
        { ...home, copied, sent: cursor.byteLength === 0 ? 0 : new ByteReader(cursor).u64() },
      ];
    }
    if (state !== undefined && state.ended >= migration) return [];
    throw new UsageError(
      `slot ${home.slot} has data that is not from a backup: restore into new nodes, with empty data directories and ` +
        'this version of Quorate',
    );
  }

  private async bring(homes: readonly OpenHome[], reader: PackReader): Promise<void> {
    let [parts, bytes]: [ChunkPart[], number] = [[], 0];
    for (const home of homes) {
      for await (const part of this.partsOf(home, reader)) {
        parts.push(part);
        bytes += bytesOfParts([part]);
        if (bytes < chunkBytes) continue;
        await this.step([], [{ kind: 'chunk', id: migration, peer, parts }]);
        [parts, bytes] = [[], 0];
      }
      const { slot, change } = home;
      const through = change + changesSkipped;
      parts.push({ slot, progress: { kind: 'changes', after: change, through }, records: [] });
    }
    const ends = homes.map((home) => ({ ...termsOf(home), change: home.change + changesSkipped }));
    const chunk: MigrationStep = { kind: 'chunk', id: migration, peer, parts };
    const ready = await this.step(homes, [chunk, stepOf('seal', ends)]);
    for (const [n, home] of homes.entries()) this.compare(home, ready[n]);
    const active = await this.step(homes, [stepOf('activate', ends)]);
    const late = homes.find((_, n) => (active[n]?.ended ?? 0) < migration);
    if (late !== undefined)
      throw new Unhealthy(`slot ${late.slot} does not serve yet: repeat the same command`);
  }

  /**
   * Yields the records that the shard does not have yet. The import cursor is the number of records
   * already sent.
   */
  private async *partsOf(
    { slot, places, sent, copied }: OpenHome,
    reader: PackReader,
  ): AsyncGenerator<ChunkPart> {
    if (copied) return;
    let [known, after] = [sent, sent];
    const partOf = (records: readonly SavedRecord[], end: boolean): ChunkPart => {
      const next = after + records.length;
      const progress = { kind: 'scan', after: cursorOf(after), next: cursorOf(next), end } as const;
      after = next;
      return { slot, progress, records };
    };
    for await (const block of reader.read(places)) {
      let [records, bytes]: [SavedRecord[], number] = [[], 0];
      for (const record of recordsIn(block)) {
        if (known > 0) {
          known--;
          continue;
        }
        records.push(record);
        bytes += record.key.byteLength + record.stored.byteLength;
        if (bytes < chunkBytes && records.length < chunkRecords) continue;
        yield partOf(records, false);
        [records, bytes] = [[], 0];
      }
      if (records.length > 0) yield partOf(records, false);
    }
    yield partOf([], true);
  }

  private compare({ slot, content }: SavedHome, state: SlotState | undefined): void {
    if (state === undefined || state.ended >= migration) return;
    if (state.ownership !== SlotOwnership.ready)
      throw new Unhealthy(
        `slot ${slot} is not complete, perhaps because another restore is running: repeat the same command when it has ended`,
      );
    if (state.keys === content.keys && state.sum === content.sum) return;
    const { id } = this.options.manifest;
    throw new Unhealthy(
      `slot ${slot} has ${state.keys} keys, which differ from the ${content.keys} of backup ${id}, and does not serve: ` +
        'check the backup with quorate backup verify, and restore it into new nodes',
    );
  }

  /**
   * Executes migration steps on the shard's leader, and returns the resulting states of the given
   * slots.
   */
  private async step(
    homes: readonly SavedHome[],
    steps: readonly MigrationStep[],
  ): Promise<readonly SlotState[]> {
    const { client, shardId } = this.options;
    const encoded = steps.map((step) => {
      const writer = new ByteWriter();
      encodeStep(writer, step);
      return writer.take();
    });
    const slots = homes.map(({ slot }) => slot);
    const { states } = await client.stepMigration({ shardId, steps: encoded, slots });
    return states.map(decodeSlotState);
  }
}

interface OpenHome extends SavedHome {
  /** True if the shard has received all records of the slot. */
  readonly copied: boolean;
  /** The number of records that the shard has received. */
  readonly sent: number;
}

/** Groups small slots into batches. A large slot gets a batch of its own. */
function* batchesOf(homes: readonly SavedHome[]): Generator<readonly SavedHome[]> {
  let [batch, bytes]: [SavedHome[], number] = [[], 0];
  for (const home of homes) {
    const isFull = batch.length === batchSlots || bytes + home.content.bytes > chunkBytes;
    if (batch.length > 0 && isFull) {
      yield batch;
      [batch, bytes] = [[], 0];
    }
    batch.push(home);
    bytes += home.content.bytes;
  }
  if (batch.length > 0) yield batch;
}

function termsOf({ slot, change, logTimeMs }: SavedHome): SlotTerms {
  return { ...noTerms, slot, epoch: 1, change, logTimeMs };
}

function stepOf(kind: SlotStepKind, slots: readonly SlotTerms[]): MigrationStep {
  return { kind, id: migration, peer, slots };
}

/**
 * Encodes a record count as an import cursor. Zero is the empty cursor, with which every new import
 * starts.
 */
function cursorOf(sent: number): Uint8Array {
  const writer = new ByteWriter();
  if (sent > 0) writer.u64(sent);
  return writer.take();
}
