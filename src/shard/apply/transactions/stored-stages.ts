/**
 * Stores the staged rounds of a shard. Only their locks are kept in memory, and a piece is read
 * when it is applied. Like prepared parts, these records belong to no slot.
 *
 *   locked/ID   = the stage of the lock (see stage-codec.ts)
 *   staged/ID   = version u8, log time u64, next number u32, stored pieces u32, applied pieces u32,
 *                 is complete u8
 *   piece/ID/N  = the stage of piece N
 */
import { stateMachineKey, type Engine, type EngineBatch } from '../../../../storage/index.js';
import { ByteReader, ByteWriter } from '../../../runtime/bytes.js';
import type { Pause } from '../../../runtime/time-slice.js';
import { readMachineRecords } from '../codecs/machine-records.js';
import { Footprint } from './footprint.js';
import type { PreparedRound } from './lock-table.js';
import { formatRoundId, type RoundId } from './part.js';
import { readStage } from './stage-codec.js';
import type { LockStep, Piece, Stage, StageProgress } from './stage.js';

export type StagedRound = PreparedRound & { readonly progress: StageProgress };

export interface EncodedLock {
  readonly round: RoundId;
  readonly step: LockStep;
  readonly encoded: Uint8Array;
}

const formatVersion = 1;
/** The record under this prefix holds the locks of a staged round. */
const lockPrefix = 'locked/';
/** The record under this prefix says how far a staged round has progressed. */
const progressPrefix = 'staged/';
/** The pieces of a staged round are stored under this prefix, each with its number. */
const piecePrefix = 'piece/';
const firstProgress = { nextNumber: 1, storedPieces: 0, appliedPieces: 0, isComplete: false };

export class StoredStages {
  private readonly prefix: Uint8Array;

  constructor(prefix: Uint8Array) {
    this.prefix = prefix;
  }

  async load(engine: Engine, pause: Pause): Promise<StagedRound[]> {
    const locks: Stage[] = [];
    await readMachineRecords(engine, stateMachineKey(this.prefix, lockPrefix), pause, (_, stored) =>
      locks.push(readStage(new ByteReader(stored))),
    );
    const rounds: StagedRound[] = [];
    for (const { round, step } of locks) {
      const [stored] = await engine.getMany([this.encodeKey(progressPrefix, round)]);
      if (stored === undefined || step.kind !== 'lock')
        throw new RangeError(`the records of round ${formatRoundId(round)} are damaged`);
      rounds.push(buildRound(round, step, decodeProgress(stored)));
    }
    return rounds;
  }

  storeLock(batch: EngineBatch, lock: EncodedLock, preparedAtMs: number): StagedRound {
    const staged = buildRound(lock.round, lock.step, { preparedAtMs, progress: firstProgress });
    batch.put(this.encodeKey(lockPrefix, lock.round), lock.encoded);
    this.storeProgress(batch, staged);
    return staged;
  }

  storeProgress(batch: EngineBatch, { round, preparedAtMs, progress }: StagedRound): void {
    const writer = new ByteWriter();
    writer.u8(formatVersion);
    writer.u64(preparedAtMs);
    writer.u32(progress.nextNumber);
    writer.u32(progress.storedPieces);
    writer.u32(progress.appliedPieces);
    writer.bool(progress.isComplete);
    batch.put(this.encodeKey(progressPrefix, round), writer.finish());
  }

  storePiece(batch: EngineBatch, round: RoundId, n: number, encoded: Uint8Array): void {
    batch.put(this.encodeKey(piecePrefix, round, `/${n}`), encoded);
  }

  async readPiece(engine: Engine, round: RoundId, n: number): Promise<Piece | undefined> {
    const key = this.encodeKey(piecePrefix, round, `/${n}`);
    // The read is urgent: behind a backlog of client reads, a leader would count as hung.
    const [stored] = await engine.getManyWithinBytes([key], Infinity, true);
    const step = stored ? readStage(new ByteReader(stored)).step : undefined;
    return step?.kind === 'piece' ? step.piece : undefined;
  }

  remove(batch: EngineBatch, round: RoundId, { storedPieces }: StageProgress): void {
    batch.delete(this.encodeKey(lockPrefix, round));
    batch.delete(this.encodeKey(progressPrefix, round));
    for (let n = 0; n < storedPieces; n++)
      batch.delete(this.encodeKey(piecePrefix, round, `/${n}`));
  }

  private encodeKey(name: string, round: RoundId, suffix = ''): Uint8Array {
    return stateMachineKey(this.prefix, name + formatRoundId(round) + suffix);
  }
}

type ProgressRecord = Pick<StagedRound, 'preparedAtMs' | 'progress'>;

function buildRound(
  round: RoundId,
  { slots, footprint }: LockStep,
  { preparedAtMs, progress }: ProgressRecord,
): StagedRound {
  return {
    round,
    slots: slots.map(({ slot }) => slot),
    footprint: new Footprint({ hashes: footprint }),
    parts: [],
    bytes: 0,
    preparedAtMs,
    progress,
    isFinishing: progress.appliedPieces > 0,
  };
}

function decodeProgress(stored: Uint8Array): ProgressRecord {
  const reader = new ByteReader(stored);
  const found = reader.u8();
  if (found !== formatVersion)
    throw new RangeError(`staged round of version ${found}, this program knows ${formatVersion}`);
  return {
    preparedAtMs: reader.u64(),
    progress: {
      nextNumber: reader.u32(),
      storedPieces: reader.u32(),
      appliedPieces: reader.u32(),
      isComplete: reader.bool(),
    },
  };
}
