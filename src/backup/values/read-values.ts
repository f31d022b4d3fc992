/**
 * Decodes the records of a backup or a cut to Redis values, for `quorate backup cat` and `quorate redis
 * export`.
 *
 * A large collection is *expanded*: it has a value record under its key, and one record for each element
 * under its collection id. A run (record-runs.ts) has all value records first, and then all elements, so
 * the two are matched in a hash join on the collection id. If the join's table does not fit into memory,
 * each pass over the run joins only as many collections as fit, as in a block nested loop join.
 */
import { KeyKind } from '../../../storage/index.js';
import { asBuffer, KiB, MiB, noBytes, startsWith } from '../../runtime/bytes.js';
import { Unhealthy } from '../../runtime/command-errors.js';
import { decodeValue, type StoredValue } from '../../shard/apply/codecs/value-codec.js';
import { TimeScale } from '../../shard/base/time-scale.js';
import { readElementCount } from '../../shard/values/collections.js';
import { DamagedCollectionError, describeWrongCount } from '../../shard/values/damage.js';
import { collectionIdBytes, decodeElementContent } from '../../shard/values/element-codec.js';
import { decodeField, readExpirySummary } from '../../shard/values/field-expiry/field-codec.js';
import { PackedReader } from '../../shard/values/packed.js';
import {
  chunkBytes,
  decodeChunkId,
  readStringLength,
} from '../../shard/values/string/chunk-codec.js';
import type { AttachedKeys } from './attached-keys.js';
import { clockToleranceMs, type CollectionType } from './dump-item.js';
import type { RecordRun } from './record-runs.js';
import { decodeRecords, type BackupRecord } from '../format/records.js';
import { StreamRecordConverter } from './stream-rows.js';

/** The name of an element follows the collection id and a 4-byte hash of that name. */
const nameOffset = collectionIdBytes + 4;
/** A collection continues in a new part once the elements of the current one reach this size. */
const partBytesMax = 512 * KiB;
/** `kv load` writes each part in one transaction, which may only have a limited number of operations. */
const partElementsMax = 1000;
const defaultJoinBytesMax = 128 * MiB;
/** The approximate memory that an entry of the join's table takes besides its key and record. */
const joinEntryOverheadBytes = 150;

/** The strings of one element, as `Element` in src/rdb/format.ts describes them. */
type Element = readonly Buffer[];

/** A string, a small collection, or some elements of a large one. The parts of a value are consecutive. */
export interface ValuePart {
  readonly key: Buffer;
  readonly type: CollectionType | 'string';
  /** The expiry in Unix milliseconds, or 0. */
  readonly expiresAtMs: number;
  /** True in every part of a hash that has expiring fields, even if this part has none. */
  readonly hasFieldExpiry: boolean;
  /** The elements of this part. The last part may have none, and a hash whose fields have all expired has none in any. */
  readonly elements: readonly Element[];
  readonly isLast: boolean;
}

export interface ReadOptions {
  /** Collects the leases as they are read. Leases and the keys that are attached to them are omitted. */
  readonly attachedKeys: AttachedKeys;
  readonly prefix?: Uint8Array;
  /** The wall-clock time of the cut. If it is given, expiries are converted from log time. */
  readonly wallMs?: number;
  /** The memory limit of the join's table, beyond which a run takes several passes. */
  readonly joinBytesMax?: number;
}

/**
 * Yields the values of the runs, without the keys and fields that had expired at the time of the cut.
 * Rejects with Unhealthy if a collection lacks elements.
 */
export async function* readValues(
  runs: readonly RecordRun[],
  options: ReadOptions,
): AsyncGenerator<ValuePart, void> {
  for (const run of runs)
    // Each pass takes at least one more collection, so the passes end.
    for (let from: number | undefined = 0; from !== undefined;) {
      const pass: RunPass = new RunPass(createExpiryConverter(run, options), from, options);
      for await (const block of run.read())
        for (const record of decodeRecords(block))
          for (const part of pass.convertRecord(record)) yield part;
      for (const part of pass.finish()) yield part;
      from = pass.firstDeferred;
    }
}

/** Converts a stored expiry. It keeps 0, which means never, and returns undefined if the time has passed. */
type ExpiryConverter = (logMs: number) => number | undefined;

function createExpiryConverter({ logTimeMs }: RecordRun, { wallMs }: ReadOptions): ExpiryConverter {
  const isAhead = wallMs !== undefined && logTimeMs - wallMs > clockToleranceMs;
  const scale = isAhead ? new TimeScale(wallMs, logTimeMs) : TimeScale.identity;
  return (logMs) => (logMs > 0 && logMs <= logTimeMs ? undefined : scale.toWallExpiry(logMs));
}

/** Converts the records of one pass over a run. */
class RunPass {
  /** Where the next pass starts: the index, among the run's expanded values, of the first that did not fit. */
  firstDeferred: number | undefined;
  private readonly convertExpiry: ExpiryConverter;
  /** The index of the first expanded value that this pass joins. Values that are not expanded belong to the first pass. */
  private readonly from: number;
  private readonly options: ReadOptions;
  /**
   * The join's table: the value records whose elements are yet to come, by collection id. They are kept as
   * Latin-1 strings, which take less memory than Buffers.
   */
  private readonly waiting = new Map<string, { readonly key: string; readonly stored: string }>();
  private waitingBytes = 0;
  private expandedCount = 0;
  /** The collection id of the latest element record. */
  private currentId: Uint8Array | undefined;
  /** The value of `currentId`. It is undefined for orphaned elements, and for those of an omitted value. */
  private current: ValueBuilder | undefined;

  constructor(convertExpiry: ExpiryConverter, from: number, options: ReadOptions) {
    this.convertExpiry = convertExpiry;
    this.from = from;
    this.options = options;
  }

  *convertRecord(record: BackupRecord): Generator<ValuePart> {
    const { kind, key, stored } = record;
    this.options.attachedKeys.addRecord(record);
    if (kind === KeyKind.value) yield* this.convertValue(asBuffer(key), asBuffer(stored));
    if (kind !== KeyKind.element) return;
    if (this.currentId === undefined || !startsWith(key, this.currentId)) {
      if (this.current !== undefined) yield this.current.finish();
      this.currentId = key.subarray(0, collectionIdBytes);
      this.current = this.takeWaiting(asBuffer(this.currentId).toString('latin1'));
    }
    if (this.current?.isFull === true) yield this.current.takePart(false);
    this.current?.addRecord(asBuffer(key), stored);
  }

  /** Ends the last collection, and those without element records, such as an empty stream. */
  *finish(): Generator<ValuePart> {
    if (this.current !== undefined) yield this.current.finish();
    for (const id of this.waiting.keys()) {
      const builder = this.takeWaiting(id);
      if (builder !== undefined) yield builder.finish();
    }
  }

  private *convertValue(key: Buffer, stored: Buffer): Generator<ValuePart> {
    const { prefix = noBytes, attachedKeys, joinBytesMax = defaultJoinBytesMax } = this.options;
    const value = decodeValue(stored);
    const { type, isExpanded = false, bytes } = value;
    const position = isExpanded ? this.expandedCount++ : 0;
    if (position < this.from || type === 'lease' || !startsWith(key, prefix)) return;
    const expiresAtMs = this.convertExpiry(value.expiresAtMs);
    if (expiresAtMs === undefined || attachedKeys.recognize(key, value)) return;
    if (type === undefined) {
      const elements = [[asBuffer(bytes)]];
      yield { key, type: 'string', expiresAtMs, hasFieldExpiry: false, elements, isLast: true };
    } else if (!isExpanded) yield* new ValueBuilder(key, value, this.convertExpiry).unpack();
    else if (this.waitingBytes >= joinBytesMax) this.firstDeferred ??= position;
    else {
      const id = asBuffer(bytes).toString('latin1', 0, collectionIdBytes);
      this.waiting.set(id, { key: key.toString('latin1'), stored: stored.toString('latin1') });
      this.waitingBytes += key.length + stored.length + joinEntryOverheadBytes;
    }
  }

  private takeWaiting(id: string): ValueBuilder | undefined {
    const found = this.waiting.get(id);
    if (found === undefined) return undefined;
    this.waiting.delete(id);
    const value = decodeValue(Buffer.from(found.stored, 'latin1'));
    return new ValueBuilder(Buffer.from(found.key, 'latin1'), value, this.convertExpiry);
  }
}

/** Collects the elements of one collection in parts, or the chunks of an expanded string. */
class ValueBuilder {
  private readonly key: Buffer;
  private readonly type: ValuePart['type'];
  private readonly value: StoredValue;
  private readonly convertExpiry: ExpiryConverter;
  private readonly hasFieldExpiry: boolean;
  private readonly stream: StreamRecordConverter | undefined;
  /** The bytes of an expanded string. Chunks that are all zero may have no record. */
  private readonly string: Buffer | undefined;
  private elements: Element[] = [];
  private elementBytes = 0;
  private recordCount = 0;

  constructor(key: Buffer, value: StoredValue, convertExpiry: ExpiryConverter) {
    const { type = 'string', bytes } = value;
    if (type === 'lease') throw new RangeError('a lease is no Redis value');
    this.key = key;
    this.type = type;
    this.value = value;
    this.convertExpiry = convertExpiry;
    this.hasFieldExpiry = (readExpirySummary(value)?.expiringCount ?? 0) > 0;
    this.stream = type === 'stream' ? new StreamRecordConverter(bytes) : undefined;
    this.string = type === 'string' ? Buffer.alloc(readStringLength(bytes)) : undefined;
  }

  get isFull(): boolean {
    return this.elementBytes >= partBytesMax || this.elements.length >= partElementsMax;
  }

  /** Yields the parts of a collection that is packed into its value record. */
  *unpack(): Generator<ValuePart> {
    for (const reader = new PackedReader(this.value.bytes); !reader.isDone;) {
      if (this.isFull) yield this.takePart(false);
      if (this.type === 'zset') {
        const score = formatScore(reader.readScore());
        this.add([reader.readElement(), score]);
      } else if (this.type === 'hash') this.add([reader.readElement(), reader.readElement()]);
      else this.add([reader.readElement()]);
    }
    yield this.takePart(true);
  }

  addRecord(key: Buffer, stored: Uint8Array): void {
    this.recordCount++;
    const content = asBuffer(decodeElementContent(stored));
    switch (this.type) {
      case 'string':
        return this.string?.set(content, decodeChunkId(key) * chunkBytes);
      case 'list':
        return this.add([content]);
      case 'set':
        return this.add([key.subarray(nameOffset)]);
      case 'zset':
        return this.add([key.subarray(nameOffset), formatScore(content.readDoubleBE())]);
      case 'hash':
        return this.addField(key.subarray(nameOffset), stored);
      case 'stream':
        return this.addRow(this.stream?.convert(key.subarray(collectionIdBytes), content));
    }
  }

  /** Returns the last part of an expanded value. Throws Unhealthy if records are missing. */
  finish(): ValuePart {
    const counted = readElementCount(this.value.bytes);
    if (this.recordCount < counted) {
      const contradiction = describeWrongCount('records', counted, this.recordCount);
      throw new Unhealthy(new DamagedCollectionError(this.key, contradiction).message);
    }
    if (this.string !== undefined) this.add([this.string]);
    this.addRow(this.stream?.finish());
    return this.takePart(true);
  }

  takePart(isLast: boolean): ValuePart {
    const { key, type, hasFieldExpiry, elements } = this;
    const expiresAtMs = this.convertExpiry(this.value.expiresAtMs) ?? 0;
    this.elements = [];
    this.elementBytes = 0;
    return { key, type, expiresAtMs, hasFieldExpiry, elements, isLast };
  }

  private addField(name: Buffer, stored: Uint8Array): void {
    const field = decodeField(stored);
    const expiresAtMs = this.convertExpiry(field.expiresAtMs);
    if (expiresAtMs === undefined) return;
    if (expiresAtMs === 0) this.add([name, field.value]);
    else this.add([name, field.value, Buffer.from(String(expiresAtMs))]);
  }

  /** Adds a row of `encodeRow`, which starts with its length, unless it is empty. */
  private addRow(row: readonly Buffer[] = []): void {
    if (row.length > 0) this.add(row.slice(1));
  }

  private add(element: Element): void {
    this.elements.push(element);
    for (const { length } of element) this.elementBytes += length;
  }
}

function formatScore(score: number): Buffer {
  return Buffer.from(Object.is(score, -0) ? '-0' : String(score).replace('Infinity', 'inf'));
}
