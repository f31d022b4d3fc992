/**
 * Stores a shard's prepared rounds and decision records, and keeps them in memory. They belong to no
 * slot, so snapshots and state hashes include them, and migrations do not.
 *
 *   prepared/ID = version u8, log time u64, round, parts
 *   decided/ID  = version u8, log time u64, round, participants
 *
 * `apply` sees its own changes at once. Readers see them when the batch is in the engine, so a
 * lock lasts until the data of its finish can be read.
 */
import type { GroupId } from '../../../../raft/index.js';
import { stateMachineKey, type Engine, type EngineBatch } from '../../../../storage/index.js';
import { ByteReader, ByteWriter } from '../../../runtime/bytes.js';
import type { Pause } from '../../../runtime/time-slice.js';
import { readMachineRecords } from '../codecs/machine-records.js';
import { Footprint } from './footprint.js';
import { LockTable, type PreparedRound } from './lock-table.js';
import {
  decodePrepare,
  readRoundId,
  readShards,
  writeRoundId,
  writeShards,
  type DecodedPrepare,
} from './part-codec.js';
import { formatRoundId, type Commit, type Decision, type Part, type RoundId } from './part.js';
import type { Piece } from './stage.js';
import { StoredStages, type EncodedLock, type StagedRound } from './stored-stages.js';

/** Says that a round has committed. It stays until all participants have finished. */
export interface DecisionRecord {
  readonly round: RoundId;
  readonly participants: readonly GroupId[];
  /** The log time of the commit. */
  readonly decidedAtMs: number;
}

export type RoundEvent =
  | { readonly kind: 'prepared'; readonly prepared: PreparedRound }
  /** A staged round has logged a further step, or has applied a piece with these parts. */
  | { readonly kind: 'advanced'; readonly prepared: StagedRound; readonly parts: readonly Part[] }
  | { readonly kind: 'finished'; readonly prepared: PreparedRound; readonly decision: Decision }
  /** A round without other participants has no decision record. */
  | {
      readonly kind: 'committed';
      readonly commit: Commit;
      readonly decided: DecisionRecord | undefined;
    }
  | { readonly kind: 'forgotten'; readonly round: RoundId }
  /** The replica has started or installed a snapshot, so any lock or decision may have changed. */
  | { readonly kind: 'loaded' };

const formatVersion = 1;
/** A participant stores each round that it has prepared under this prefix. */
const preparedPrefix = 'prepared/';
/** A coordinator stores each decision under this prefix, until all participants have finished. */
const decidedPrefix = 'decided/';

export class StoredRounds {
  /** The locks as `apply` sees them. */
  readonly workingLocks = new LockTable();
  /** The locks as readers see them. */
  readonly locks = new LockTable();
  readonly decisions = new Map<string, DecisionRecord>();
  readonly stages: StoredStages;
  /** The events of the current batch, which readers do not see yet. */
  private unpublished: RoundEvent[] = [];
  private readonly prefix: Uint8Array;

  constructor(prefix: Uint8Array) {
    this.prefix = prefix;
    this.stages = new StoredStages(prefix);
  }

  async load(engine: Engine, pause: Pause): Promise<void> {
    const readAll = async <T>(name: string, decode: (stored: Uint8Array) => T): Promise<T[]> => {
      const records: T[] = [];
      await readMachineRecords(engine, stateMachineKey(this.prefix, name), pause, (_, stored) =>
        records.push(decode(Buffer.from(stored))),
      );
      return records;
    };
    const prepared = await readAll(preparedPrefix, decodePrepared);
    prepared.push(...(await this.stages.load(engine, pause)));
    const decided = await readAll(decidedPrefix, decodeDecided);
    prepared.sort((a, b) => a.preparedAtMs - b.preparedAtMs);
    decided.sort((a, b) => a.decidedAtMs - b.decidedAtMs);
    for (const table of [this.workingLocks, this.locks]) {
      table.clear();
      for (const each of prepared) table.lock(each);
    }
    this.decisions.clear();
    for (const each of decided) this.decisions.set(formatRoundId(each.round), each);
    this.unpublished = [];
  }

  prepare(batch: EngineBatch, { round, encoded }: DecodedPrepare, logTimeMs: number): void {
    const writer = beginRecord(logTimeMs);
    writer.raw(encoded);
    const stored = writer.finish();
    batch.put(this.encodeKey(preparedPrefix, round), stored);
    // Decode the copy, so that the lock does not retain the whole log entry.
    this.addLock(decodePrepared(stored));
  }

  lock(batch: EngineBatch, lock: EncodedLock, logTimeMs: number): void {
    this.addLock(this.stages.storeLock(batch, lock, logTimeMs));
  }

  private addLock(prepared: PreparedRound): void {
    this.workingLocks.lock(prepared);
    this.unpublished.push({ kind: 'prepared', prepared });
  }

  advance(batch: EngineBatch, prepared: StagedRound, parts: readonly Part[] = []): void {
    this.stages.storeProgress(batch, prepared);
    this.workingLocks.update(prepared);
    this.unpublished.push({ kind: 'advanced', prepared, parts });
  }

  /** Reads the piece that a round applies next, if it has one. Call it between two batches. */
  async readNextPiece(engine: Engine, round: RoundId): Promise<Piece | undefined> {
    const progress = this.workingLocks.find(round)?.progress;
    return progress && this.stages.readPiece(engine, round, progress.appliedPieces);
  }

  finish(batch: EngineBatch, prepared: PreparedRound, decision: Decision): void {
    const { round, progress } = prepared;
    if (progress === undefined) batch.delete(this.encodeKey(preparedPrefix, round));
    else this.stages.remove(batch, round, progress);
    this.workingLocks.unlock(prepared);
    this.unpublished.push({ kind: 'finished', prepared, decision });
  }

  commit(batch: EngineBatch, commit: Commit, decidedAtMs: number): void {
    const { round, participants } = commit;
    const decided = participants.length === 0 ? undefined : { round, participants, decidedAtMs };
    if (decided !== undefined)
      batch.put(this.encodeKey(decidedPrefix, round), encodeDecided(decided));
    this.unpublished.push({ kind: 'committed', commit, decided });
  }

  forget(batch: EngineBatch, round: RoundId): void {
    batch.delete(this.encodeKey(decidedPrefix, round));
    this.unpublished.push({ kind: 'forgotten', round });
  }

  /** Makes the changes of the batch just written visible to readers, and returns them. */
  publish(): readonly RoundEvent[] {
    const events = this.unpublished;
    if (events.length > 0) this.unpublished = [];
    for (const event of events) {
      if (event.kind === 'prepared') this.locks.lock(event.prepared);
      else if (event.kind === 'advanced') this.locks.update(event.prepared);
      else if (event.kind === 'finished') this.locks.unlock(event.prepared);
      else if (event.kind === 'forgotten') this.decisions.delete(formatRoundId(event.round));
      else if (event.kind === 'committed' && event.decided !== undefined)
        this.decisions.set(formatRoundId(event.decided.round), event.decided);
    }
    return events;
  }

  private encodeKey(name: string, round: RoundId): Uint8Array {
    return stateMachineKey(this.prefix, name + formatRoundId(round));
  }
}

function beginRecord(logTimeMs: number): ByteWriter {
  const writer = new ByteWriter();
  writer.u8(formatVersion);
  writer.u64(logTimeMs);
  return writer;
}

/** Checks a record's version, and returns its log time. */
function readHeader(reader: ByteReader): number {
  const found = reader.u8();
  if (found !== formatVersion)
    throw new RangeError(`round record of version ${found}, this program knows ${formatVersion}`);
  return reader.u64();
}

function decodePrepared(stored: Uint8Array): PreparedRound {
  const reader = new ByteReader(stored);
  const preparedAtMs = readHeader(reader);
  const { round, parts } = decodePrepare(reader.raw(reader.remaining));
  return {
    round,
    slots: parts.map(({ slot }) => slot),
    footprint: new Footprint({ parts }),
    parts,
    bytes: stored.length,
    preparedAtMs,
    progress: undefined,
    isFinishing: false,
  };
}

function encodeDecided({ round, participants, decidedAtMs }: DecisionRecord): Uint8Array {
  const writer = beginRecord(decidedAtMs);
  writeRoundId(writer, round);
  writeShards(writer, participants);
  return writer.finish();
}

function decodeDecided(stored: Uint8Array): DecisionRecord {
  const reader = new ByteReader(stored);
  const decidedAtMs = readHeader(reader);
  return { round: readRoundId(reader), participants: readShards(reader), decidedAtMs };
}
