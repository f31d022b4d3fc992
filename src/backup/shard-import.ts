/** Brings the slots of a backup to one shard of a new cluster, in the steps of a migration's target. */
import { ByteReader, ByteWriter, KiB } from '../bytes.js';
import type { QuorateClient } from '../client/index.js';
import {
  countPartBytes,
  encodeStep,
  emptyStepArgs,
  type ChunkPart,
  type MigrationStep,
  type SlotStepKind,
  type SlotStepArgs,
} from '../shard/migration/migration-step.js';
import { decodeSlotState, SlotOwnership, type SlotState } from '../shard/migration/slot-state.js';
import type { Slot } from '../slots/slot.js';
import { Unhealthy, UsageError } from '../command-errors.js';
import type { BackupFolder } from './repository.js';
import type { Manifest, Place } from './manifest.js';
import { PackReader } from './packs.js';
import { recordsIn, type Content, type SavedRecord } from './records.js';

/** A hash slot with the records of its pins. */
export interface SavedHome {
  readonly slot: Slot;
  /** The highest change number of them. */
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
  /** Told of slots that serve. */
  readonly onDone: (homes: readonly SavedHome[]) => void;
}

/** The number that `init` has kept free for it (src/meta/commands/init-command.ts). */
const migration = 1;
/** No shard has this id: the data comes from files. */
const peer = 0;
/**
 * The old cluster may have given out change numbers after the backup. No revision, and no fence of a lock, may come
 * twice.
 */
const changesSkipped = 1e9;
const chunkBytes = 512 * KiB;
const chunkRecords = 2048;
/** Slots that go together if they are small. */
const batchSlots = 256;

export class ShardImport {
  private readonly options: ImportOptions;

  constructor(options: ImportOptions) {
    this.options = options;
  }

  /** Rejects with UsageError for a shard that has other data. What is there already is not sent again. */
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

  /** The slot with what the shard has of it; nothing for one that was complete, and may have moved on since. */
  private openPart(home: SavedHome, state: SlotState | undefined): readonly OpenHome[] {
    if (state?.migration?.id === migration) {
      const { cursor, copied } = state.migration;
      return [
        { ...home, copied, sent: cursor.byteLength === 0 ? 0 : new ByteReader(cursor).u64() },
      ];
    }
    if (state !== undefined && state.lastEndedMigration >= migration) return [];
    throw new UsageError(
      `slot ${home.slot} has data that is not from a backup: restore into new nodes, with empty data directories and ` +
        'this version of the program',
    );
  }

  private async bring(homes: readonly OpenHome[], reader: PackReader): Promise<void> {
    let [parts, bytes]: [ChunkPart[], number] = [[], 0];
    for (const home of homes) {
      for await (const part of this.partsOf(home, reader)) {
        parts.push(part);
        bytes += countPartBytes([part]);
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
    const late = homes.find((_, n) => (active[n]?.lastEndedMigration ?? 0) < migration);
    if (late !== undefined)
      throw new Unhealthy(`slot ${late.slot} does not serve yet: repeat the same command`);
  }

  /** The records that the shard does not have yet. Its cursor is the number of those that were sent. */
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
    if (state === undefined || state.lastEndedMigration >= migration) return;
    if (state.ownership !== SlotOwnership.ready)
      throw new Unhealthy(
        `slot ${slot} is not complete, perhaps because another restore is running: repeat the same command when it has ended`,
      );
    if (state.keys === content.keys && state.checksum === content.sum) return;
    const { id } = this.options.manifest;
    throw new Unhealthy(
      `slot ${slot} has ${state.keys} keys, which differ from the ${content.keys} of backup ${id}, and does not serve: ` +
        'check the backup with quorate backup verify, and restore it into new nodes',
    );
  }

  /** Carries the steps out at the shard's leader, and returns the states of the slots then. */
  private async step(
    homes: readonly SavedHome[],
    steps: readonly MigrationStep[],
  ): Promise<readonly SlotState[]> {
    const { client, shardId } = this.options;
    const encoded = steps.map((step) => {
      const writer = new ByteWriter();
      encodeStep(writer, step);
      return writer.finish();
    });
    const slots = homes.map(({ slot }) => slot);
    const { states } = await client.stepMigration({ shardId, steps: encoded, slots });
    return states.map(decodeSlotState);
  }
}

interface OpenHome extends SavedHome {
  /** The shard has all records. */
  readonly copied: boolean;
  /** Number of records that it has. */
  readonly sent: number;
}

/** Small slots together, and a large one alone. */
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

function termsOf({ slot, change, logTimeMs }: SavedHome): SlotStepArgs {
  return { ...emptyStepArgs, slot, epoch: 1, change, logTimeMs };
}

function stepOf(kind: SlotStepKind, slots: readonly SlotStepArgs[]): MigrationStep {
  return { kind, id: migration, peer, slots };
}

/** Empty at the beginning, as a new import has it. */
function cursorOf(sent: number): Uint8Array {
  const writer = new ByteWriter();
  if (sent > 0) writer.u64(sent);
  return writer.finish();
}
