/**
 * A write-back buffer for the sessions of busy clients. A slot's session record costs as much to
 * write as a value, and the client acknowledges its result a moment later. So the results of such a
 * client stay in one record for the whole shard, from which acknowledged ones are dropped.
 *
 * Invariant: before a slot's records can leave it, in a migration or a pin, the buffer is written
 * back to that slot. The buffer depends only on the commands, not on their batching, so all
 * replicas store the same bytes.
 *
 *   buffered session = version u8, floor u64, highest sequence u64, last not_after u64, count u32,
 *                      then each: slot u16, sequence u64, hash u32 and length u32 of the operation,
 *                      result as in result-codec.ts
 */
import {
  hasKeyAt,
  stateMachineKey,
  type Engine,
  type EngineBatch,
} from '../../../../storage/index.js';
import { asBuffer, ByteReader, ByteWriter, copyBytes } from '../../../runtime/bytes.js';
import { toSlotOrPin, type Slot } from '../../../slots/slot.js';
import type { Session, WriteResult } from '../command.js';
import { readMachineRecords } from '../codecs/machine-records.js';
import { encodeResult, readResult, writeResult } from '../codecs/result-codec.js';
import { mergeSessions, sessionEntriesMax, type Fingerprint } from './sessions.js';
import {
  decodeSessionRecord,
  encodeSessionRecord,
  type SessionRecord,
} from '../codecs/value-codec.js';
import { bufferedSessionsMax, bufferedResultsMax } from '../fixed-limits.js';

const formatVersion = 1;
const keyPrefix = 'session/';

// These two sizes only estimate how large a buffer `encode` should allocate at first.
/** The encoded size of the fields that precede a session's results. */
const headerBytes = 29;
/** The encoded size of the result of a put. */
const typicalResultBytes = 29;

interface BufferedResult extends Fingerprint {
  readonly slot: Slot;
  readonly sequence: number;
  readonly result: WriteResult;
}

export class BufferedSession {
  /** The client has acknowledged all its writes with a lower sequence number, in every slot. */
  floor = 0;
  /**
   * No write in `results`, and none that the client has acknowledged, has a higher sequence number.
   * A write above it therefore needs no search of `results`.
   */
  highestSequence = 0;
  /** The latest deadline of the client's writes. Once log time passes it, the session is dropped. */
  lastNotAfterMs = 0;
  isChanged = false;
  /** The results in log order. They hold no values, and so keep no buffers alive. */
  private readonly results: BufferedResult[] = [];
  readonly clientId: Uint8Array;
  readonly engineKey: Uint8Array;

  constructor(prefix: Uint8Array, clientId: Uint8Array) {
    this.clientId = copyBytes(clientId);
    this.engineKey = copyBytes(
      stateMachineKey(prefix, keyPrefix + asBuffer(clientId).toString('hex')),
    );
  }

  /**
   * Adds the result of a new write, and drops the oldest results if the write acknowledges them.
   * A full session stays unchanged and returns false, so that a stalled client causes no rewrites.
   */
  tryAdd({ firstUnacknowledged, notAfterMs }: Session, added: BufferedResult): boolean {
    const { results } = this;
    const floor = Math.max(this.floor, firstUnacknowledged);
    while ((results[0]?.sequence ?? Infinity) < floor) results.shift();
    if (results.length === bufferedResultsMax) return false;
    results.push(added);
    this.floor = floor;
    this.highestSequence = Math.max(this.highestSequence, added.sequence, floor);
    this.lastNotAfterMs = Math.max(this.lastNotAfterMs, notAfterMs);
    this.isChanged = true;
    return true;
  }

  /**
   * Merges this session with the slot's stored `record`, but keeps only what `classifyWrite` needs to
   * recognize a retry of the write `sequence`. A full merge gives the same answer, but would encode and
   * sort all results for every write.
   */
  mergeForWrite(slot: Slot, record: SessionRecord | undefined, sequence: number): SessionRecord {
    const buffered = this.results.filter((each) => each.slot === slot && each.sequence >= sequence);
    const stored = record?.entries.filter((each) => each.sequence >= sequence) ?? [];
    // A full merge keeps only the highest sequence numbers, so enough later writes evict this one's result.
    const isEvicted =
      buffered.length + stored.length > sessionEntriesMax &&
      new Set([...buffered, ...stored].map((each) => each.sequence)).size > sessionEntriesMax;
    if (isEvicted) return { ...this.toRecord(slot, []), floor: sequence + 1 };
    const isOwn = (each: { readonly sequence: number }): boolean => each.sequence === sequence;
    const ownRecord = record && { ...record, entries: stored.filter(isOwn) };
    return mergeSessions(this.toRecord(slot, buffered.filter(isOwn)), ownRecord, 0);
  }

  /** Adds this client's buffered results to its stored session record, so that a retry finds all of them. */
  mergeInto(slot: Slot, stored: Uint8Array | undefined): Uint8Array {
    const record = stored && decodeSessionRecord(stored);
    return encodeSessionRecord(mergeSessions(this.toRecord(slot), record, record?.change ?? 0));
  }

  /** Returns the session as a record of one slot. */
  toRecord(slot: Slot, results: readonly BufferedResult[] = this.results): SessionRecord {
    const { floor, lastNotAfterMs } = this;
    const entries = results
      .filter((each) => each.slot === slot)
      .map(({ sequence, hash, length, result }) => ({
        sequence,
        hash,
        length,
        notAfterMs: lastNotAfterMs,
        result: encodeResult(result),
      }));
    return { change: 0, floor, lastNotAfterMs, entries };
  }

  encode(): Uint8Array {
    const writer = new ByteWriter(headerBytes + this.results.length * typicalResultBytes);
    writer.u8(formatVersion);
    writer.u64(this.floor);
    writer.u64(this.highestSequence);
    writer.u64(this.lastNotAfterMs);
    writer.u32(this.results.length);
    for (const { slot, sequence, hash, length, result } of this.results) {
      writer.u16(slot);
      writer.u64(sequence);
      writer.u32(hash);
      writer.u32(length);
      writeResult(writer, result);
    }
    return writer.finish();
  }

  static decode(prefix: Uint8Array, clientId: Uint8Array, stored: Uint8Array): BufferedSession {
    const reader = new ByteReader(stored);
    const found = reader.u8();
    if (found !== formatVersion)
      throw new RangeError(
        `buffered session of version ${found}, this program knows ${formatVersion}: use a newer program`,
      );
    const session = new BufferedSession(prefix, clientId);
    session.floor = reader.u64();
    session.highestSequence = reader.u64();
    session.lastNotAfterMs = reader.u64();
    const results = reader.list(() => ({
      slot: toSlotOrPin(reader.u16()),
      sequence: reader.u64(),
      hash: reader.u32(),
      length: reader.u32(),
      result: readResult(reader),
    }));
    reader.expectEnd('buffered session');
    session.results.push(...results);
    return session;
  }
}

/**
 * The buffered sessions of one replica. No read depends on them, so apply may change them in
 * memory before it has written its engine batch.
 */
export class SessionBuffer {
  sessions: readonly BufferedSession[] = [];
  private readonly prefix: Uint8Array;

  constructor(prefix: Uint8Array) {
    this.prefix = prefix;
  }

  async load(engine: Engine, nextTick: () => Promise<void>): Promise<void> {
    const { prefix } = this;
    const sessions: BufferedSession[] = [];
    await readMachineRecords(engine, stateMachineKey(prefix, keyPrefix), nextTick, (id, stored) => {
      sessions.push(BufferedSession.decode(prefix, Buffer.from(id, 'hex'), stored));
    });
    this.sessions = sessions;
  }

  find(clientId: Uint8Array): BufferedSession | undefined {
    for (const session of this.sessions)
      if (hasKeyAt(session.clientId, 0, clientId)) return session;
    return undefined;
  }

  /** Adds an empty session, or returns undefined if the buffer is full. */
  open(clientId: Uint8Array): BufferedSession | undefined {
    if (this.sessions.length === bufferedSessionsMax) return undefined;
    const session = new BufferedSession(this.prefix, clientId);
    this.sessions = [...this.sessions, session];
    return session;
  }

  /** Drops the sessions whose writes would all be rejected as expired anyway. */
  dropExpired(logTimeMs: number, batch: EngineBatch): void {
    for (const session of this.sessions) {
      if (session.lastNotAfterMs >= logTimeMs) continue;
      this.sessions = this.sessions.filter((each) => each !== session);
      batch.delete(session.engineKey);
    }
  }

  /** Adds the changed sessions to `batch`. Called at the end of each batch. */
  writeTo(batch: EngineBatch): void {
    for (const session of this.sessions) {
      if (session.isChanged) batch.put(session.engineKey, session.encode());
      session.isChanged = false;
    }
  }
}
