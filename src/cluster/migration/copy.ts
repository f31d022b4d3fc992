/**
 * What the target of a migration lacks, piece by piece, and when so little is missing that the slots can
 * stand still for the rest. Nothing here is more than a guess of how to go on: what the target has, it says.
 */
import type { Slot } from '../../slots/slot.js';
import { countPartBytes, type ChunkPart } from '../../shard/migration/migration-step.js';
import type { SourceShard } from './order.js';
import type { MigrationTarget } from './target.js';

/** More would hold the log and the event loop of the target for too long. */
const chunkBytesMax = 256 * 1024;
const chunkRecordsMax = 512;
/** Few enough changes to be copied while the slots are frozen. */
const freezeLagMax = 512;
/** Rounds of changes after which slots are frozen though they lag more: writers may be as fast as we are. */
const catchUpRoundsMax = 20;
const forcedFreezeLagMax = 16_384;

export interface MigrationCopyOptions {
  /** Id of the migration. */
  readonly id: number;
  readonly shard: Pick<SourceShard, 'slotState' | 'exportScanPart' | 'exportChangesPart'>;
  readonly target: Pick<MigrationTarget, 'getSlotMigration'>;
}

export class MigrationCopy {
  private readonly options: MigrationCopyOptions;
  private rounds = 0;
  /** Bytes of changes in the last one; the changes left for the freeze are about as many. */
  private roundBytes = 0;
  /** The least lag of the slots at hand since their copy is complete. */
  private lowestLag = Number.POSITIVE_INFINITY;

  constructor(options: MigrationCopyOptions) {
    this.options = options;
  }

  /** Resets the counters for the next slots. */
  resetForBatch(): void {
    this.resetRounds();
    this.lowestLag = Number.POSITIVE_INFINITY;
  }

  /** Slots that stood still take writes again. */
  resetRounds(): void {
    this.rounds = 0;
    this.roundBytes = 0;
  }

  /** Changes were sent that came after the copy. */
  recordRound(bytes: number): void {
    this.rounds++;
    this.roundBytes = bytes;
  }

  isComplete(slots: readonly Slot[]): boolean {
    return slots.every((slot) => this.options.target.getSlotMigration(slot)?.copied === true);
  }

  /** Changes that the target does not have yet. */
  lag(slots: readonly Slot[]): number {
    return slots.reduce((sum, slot) => sum + this.getSlotLag(slot), 0);
  }

  /** Unlike the copy, changes may never end: only fewer of them than ever are progress. */
  recordLowestLag(lag: number): boolean {
    if (lag >= this.lowestLag) return false;
    this.lowestLag = lag;
    return true;
  }

  /** Little is missing, and the last round was smaller than a chunk; or there is no end of it. */
  shouldFreeze(lag: number): boolean {
    if (this.rounds >= catchUpRoundsMax) return lag <= forcedFreezeLagMax;
    return lag === 0 || (lag <= freezeLagMax && this.rounds > 0 && this.roundBytes < chunkBytesMax);
  }

  /** The next piece of each slot, as much as goes into one chunk. */
  async nextParts(slots: readonly Slot[]): Promise<ChunkPart[]> {
    const parts: ChunkPart[] = [];
    let [bytes, records] = [chunkBytesMax, chunkRecordsMax];
    for (const slot of slots) {
      if (bytes <= 0 || records <= 0) break;
      const part = await this.nextPart(slot, { bytesMax: bytes, lengthMax: records });
      if (part === undefined) continue;
      parts.push(part);
      bytes -= countPartBytes([part]);
      records -= part.records.length;
    }
    return parts;
  }

  private async nextPart(
    slot: Slot,
    limits: { readonly bytesMax: number; readonly lengthMax: number },
  ): Promise<ChunkPart | undefined> {
    const { shard, id, target } = this.options;
    // A target that has not answered yet is assumed to have nothing. If it has data, it ignores this part.
    const migration = target.getSlotMigration(slot);
    if (migration?.copied !== true)
      return shard.exportScanPart(slot, migration?.cursor ?? new Uint8Array(), limits);
    if (this.getSlotLag(slot) === 0) return undefined;
    return shard.exportChangesPart(slot, { migration: id, after: migration.through }, limits);
  }

  private getSlotLag(slot: Slot): number {
    const { change } = this.options.shard.slotState(slot);
    return Math.max(0, change - (this.options.target.getSlotMigration(slot)?.through ?? 0));
  }
}
