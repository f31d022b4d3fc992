/**
 * Collects the events of one apply batch as bytes. No reader sees them until the batch is in the
 * engine and `EventHistory.publish` takes them.
 */
import type { LogIndex, Term } from '../../../raft/index.js';
import { isStateDamaged } from '../../../storage/index.js';
import type { ByteWriter } from '../../runtime/bytes.js';
import { MiB, noBytes } from '../../runtime/bytes.js';
import { noKey, type Slot } from '../../slots/slot.js';
import type { StoredType } from '../values/collection-type.js';
import {
  encodeEvent,
  type ChangeCause,
  type KeyChange,
  type Mark,
  type PieceMark,
  type TransferMark,
} from './shard-event.js';
import type { StringStatusChange } from './recent-strings.js';
import { readStringLength } from '../values/string/chunk-codec.js';

/**
 * A *final value* is the content that an expanded string had when it was removed. This limits the
 * final values of one log entry, and an apply batch may have four times as much. Without a limit,
 * one DEL of many large strings would displace the whole history.
 */
export const finalValueBytesMax = 4 * MiB;
/**
 * The encoded size of a final value without its key and value: a kind byte and two 32-bit lengths.
 */
const finalValueHeaderBytes = 9;

interface RemovedString {
  readonly slot: Slot;
  readonly key: Uint8Array;
  readonly metadata: Uint8Array;
}

/** The part of the writer's bytes that holds one log entry's events. */
interface EntryExtent {
  readonly index: LogIndex;
  readonly term: Term;
  readonly from: number;
  readonly to: number;
  readonly activations: readonly TransferMark[];
}

type PutValue = Pick<KeyChange, 'revision' | 'expiresAtMs'> & {
  readonly type?: StoredType | undefined;
  readonly bytes: Uint8Array;
};

export class EventBatch {
  readonly writer: ByteWriter;
  /** The entries that have events. */
  readonly entries: EntryExtent[] = [];
  /** The expanded strings that the batch has stored or removed, in log order. */
  readonly stringChanges: StringStatusChange[] = [];
  /** The strings that the current log entry has removed, and whose final values are still to be read. */
  private readonly removedStrings: RemovedString[] = [];
  private readonly entryFinalBytesMax: number;
  /** The history drops all events of a log entry that is larger than this. */
  private readonly entryBytesMax: number;
  private entryFinalBytes = 0;
  private batchFinalBytes = 0;
  private activations: TransferMark[] = [];
  /** Every put reuses this object, so that a put allocates nothing for its event. */
  private readonly put: { -readonly [Field in keyof KeyChange]: KeyChange[Field] } = {
    kind: 'put',
    cause: 'set',
    isNew: false,
    slot: 0 as Slot,
    key: noKey,
    type: undefined,
    revision: 0,
    expiresAtMs: 0,
    value: noBytes,
  };

  constructor(writer: ByteWriter, entryBytesMax: number) {
    this.writer = writer;
    this.entryBytesMax = entryBytesMax;
    this.entryFinalBytesMax = Math.min(finalValueBytesMax, entryBytesMax / 2);
  }

  addPut(slot: Slot, key: Uint8Array, value: PutValue, cause: ChangeCause, isNew: boolean): void {
    // Watchers see the keys of a lease, but not the lease itself.
    if (value.type === 'lease') return;
    const { put } = this;
    put.cause = cause;
    put.isNew = isNew;
    put.slot = slot;
    put.key = key;
    put.type = value.type;
    put.revision = value.revision;
    put.expiresAtMs = value.expiresAtMs;
    put.value = value.type === undefined || value.type === 'string' ? value.bytes : noBytes;
    encodeEvent(this.writer, put);
  }

  addRemoval(
    slot: Slot,
    key: Uint8Array,
    type: StoredType | undefined,
    cause: ChangeCause,
    revision: number,
  ): void {
    if (type === 'lease') return;
    const kind = cause === 'expired' ? 'expired' : 'delete';
    const [isNew, expiresAtMs, value] = [false, 0, noBytes];
    encodeEvent(this.writer, { kind, cause, isNew, slot, key, type, revision, expiresAtMs, value });
  }

  /** Notes that an expanded string is gone, so that `addFinalValues` records its content if it fits. */
  addRemovedString(removed: RemovedString): void {
    const bytes = readStringLength(removed.metadata);
    if (this.entryFinalBytes + bytes > this.entryFinalBytesMax) return;
    if (this.batchFinalBytes + bytes > 4 * this.entryFinalBytesMax) return;
    this.entryFinalBytes += bytes;
    this.batchFinalBytes += bytes;
    this.removedStrings.push(removed);
  }

  get hasRemovedStrings(): boolean {
    return this.removedStrings.length > 0;
  }

  /**
   * Adds the final values of the strings that the current log entry has removed. It is called
   * before `endEntry`. The chunks of a removed string never change, and only a later log entry
   * deletes them, so they still hold the string's last content.
   */
  async addFinalValues(state: {
    joinString(slot: Slot, metadata: Uint8Array): Promise<Uint8Array>;
  }): Promise<void> {
    const entryStart = this.entries.at(-1)?.to ?? 0;
    for (const { slot, key, metadata } of this.removedStrings.splice(0)) {
      const bytes =
        finalValueHeaderBytes + key.length + metadata.length + readStringLength(metadata);
      // The final value is omitted if it would make the entry too large for the history. Dropping
      // the whole entry would reset every watcher of the shard, and not only those of this key.
      if (this.writer.size - entryStart + bytes > this.entryBytesMax) continue;
      const content = await state.joinString(slot, metadata).catch((error: unknown) => {
        // The engine has reported the damage. The removal does not need the content, and may belong to
        // a transaction that is already committed, so only this value is omitted.
        if (!isStateDamaged(error)) throw error;
        return undefined;
      });
      if (content === undefined) continue;
      const value = Buffer.concat([metadata, content]);
      encodeEvent(this.writer, { kind: 'finalValue', key, value });
    }
    this.entryFinalBytes = 0;
  }

  addMark(mark: Mark | PieceMark): void {
    encodeEvent(this.writer, mark);
    if (mark.kind === 'activate') this.activations.push(mark);
  }

  /** Assigns the events that were added since the last call to the log entry at `index`. */
  endEntry({ index, term }: { readonly index: LogIndex; readonly term: Term }): void {
    const [from, to] = [this.entries.at(-1)?.to ?? 0, this.writer.size];
    if (to === from) return;
    this.entries.push({ index, term, from, to, activations: this.activations });
    this.activations = [];
  }
}
