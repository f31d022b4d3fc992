/** A keyspace whose keys may lie in any slots. Redis command handlers use it like a single-slot one. */
import { toMapKey } from '../../../runtime/bytes.js';
import { findDatabase } from '../../../slots/databases.js';
import { slotOf } from '../../../slots/slot.js';
import { decodeCursor, type ScanPosition } from '../../reads/scan-cursor.js';
import type { KeyPage, KeyPageRange } from '../../values/key-source.js';
import { mapAwaitable, type Awaitable } from '../../../runtime/awaitable.js';
import { TransactionKeyspace } from '../../values/keyspace.js';
import type { SlotSnapshot } from '../job.js';
import type { ConfinedJob, RoundSource } from './round-source.js';

const positionSeparator = ',';

export class RoundKeyspace extends TransactionKeyspace {
  private readonly round: RoundSource;
  private mayWrite = false;

  constructor(source: RoundSource, random: () => number) {
    super({
      nowMs: source.reader.time.wallMs,
      found: [],
      source,
      random,
      readBudget: source,
      work: source.budget,
    });
    this.round = source;
  }

  /** Starts the next job, and makes its declared keys accessible. Returns a promise only if it yields. */
  beginRoundJob(job: ConfinedJob): Promise<void> | undefined {
    this.round.reader.beginJob(job);
    this.beginJob();
    this.round.job = job;
    this.isReadOnly = job.isReadOnly;
    this.mayWrite ||= !job.isReadOnly;
    return this.work.forEach(job.keys, (key) => {
      if (!this.hasAll([key])) this.addKey(this.round.decode(key));
    });
  }

  override load(keys: readonly Uint8Array[]): Promise<void> | undefined {
    this.round.listWantedKeys = () => keys.map((key) => this.toStoredKey(key));
    return super.load(keys);
  }

  override get reach(): 'oneSlot' | 'anySlot' {
    return this.round.job?.isInSlot === undefined ? 'anySlot' : 'oneSlot';
  }

  /** A page of database 0 comes from all shards, and includes the changes of this round. */
  override async scan(range: KeyPageRange): Promise<KeyPage> {
    if (this.database !== 0) return super.scan(range);
    const { keys, last } = await this.round.listKeys(range);
    const [start, end] = [range.after, last].map((cursor) => cursor && decodeCursor(cursor));
    const [prefix, database] = [toMapKey(range.prefix), findDatabase(range.prefix)];
    const isInPage = (name: string, key: Uint8Array): boolean =>
      name.startsWith(prefix) &&
      findDatabase(key) === database &&
      (range.slot === undefined || slotOf(key) === range.slot) &&
      (start === undefined || !isBefore(key, start)) &&
      (end === undefined || isBefore(key, end));
    return { keys: this.mergeOwnKeys(keys, isInPage), last };
  }

  /** Returns the slot of a stored key that is declared or loaded. */
  findSlot(key: Uint8Array): SlotSnapshot {
    return this.round.getEntry(key).slot;
  }

  /**
   * Chooses the time of the next command. Jobs that write use the round's, so that keys with one
   * TTL expire together. Reads use the time of the key's shard, and so do streams, because they compare
   * it with the times that earlier commands have stored.
   */
  override useTimeOf(key: Uint8Array | undefined, isStreamCommand: boolean): void {
    const usesRoundTime = key === undefined || (this.mayWrite && !isStreamCommand);
    const { time } = usesRoundTime ? this.round.reader : this.findSlot(this.toStoredKey(key));
    this.wallClockMs = time.wallMs;
  }

  override sharesSlot(one: Uint8Array, other: Uint8Array): boolean {
    return this.findSlot(one).slot === this.findSlot(other).slot;
  }

  /** Lists the positions of all slots of the current job, because a pin may have split its keys. */
  override get position(): string {
    const positions = this.round.job?.keys.map((key) => this.findSlot(key).historyPosition);
    return [...new Set(positions)].join(positionSeparator);
  }

  override hadValueSince(positions: string, name: Uint8Array): Awaitable<boolean> {
    const { key, expiredRevision: storedRevision } = this.touchKey(name);
    const slot = this.findSlot(key);
    const position = positions
      .split(positionSeparator)
      .find((each) => each.startsWith(`${slot.slot}:`));
    if (position === undefined) return true;
    if (position === slot.historyPosition) return false;
    const answer = slot.query({ kind: 'history', key, position, storedRevision });
    return mapAwaitable(answer, ({ hadValue }) => hadValue);
  }
}

function isBefore(key: Uint8Array, { slot, from }: ScanPosition): boolean {
  return (slotOf(key) - slot || Buffer.compare(key, from)) < 0;
}
