/**
 * Derives the metadata of an expanded collection from its records, and compares that with the stored
 * metadata. The records are read once, page by page, so the memory does not grow with their number.
 */
import { asBuffer, noBytes } from '../../runtime/bytes.js';
import type { StoredValue } from '../apply/codecs/value-codec.js';
import { decodeMetadata, replaceCounts, type MetadataCounts } from '../values/collections.js';
import { collectionIdBytes, decodeElementContent, scoreBytes } from '../values/element-codec.js';
import {
  decodeField,
  emptySummary,
  encodeExpirySummary,
  readExpirySummary,
} from '../values/field-expiry/field-codec.js';
import { encodeIndexId } from '../values/field-expiry/field-index.js';
import { decodeSequence } from '../values/list-value.js';
import { elementIdToName } from '../values/named-elements.js';
import { packedBytes } from '../values/packed.js';
import { encodeBound } from '../values/score-order.js';
import { toScoredMember } from '../values/sorted-set-value.js';
import type { ElementOpener } from '../values/stored-elements.js';
import { isWithinBounds } from '../values/stored-scores.js';
import { chunkBytes, decodeChunkId } from '../values/string/chunk-codec.js';
import type { CollectionType } from '../values/value.js';
import { inspectStream } from './inspect-stream.js';
import { IdDigest, Inspection } from './inspection.js';

/** The value record of an expanded collection or string. */
export interface ExpandedValue extends StoredValue {
  readonly type: CollectionType | 'string';
}

export function isExpandedValue(value: StoredValue | undefined): value is ExpandedValue {
  return value?.isExpanded === true && value.type !== undefined && value.type !== 'lease';
}

export interface Damage extends Pick<
  Inspection,
  'contradictions' | 'lostCount' | 'hiddenCount' | 'correctedRecords'
> {
  /** The metadata that fits the records, or undefined if none does. */
  readonly correctedMetadata: Buffer | undefined;
}

type Metadata = ReturnType<typeof decodeMetadata>;

/** The counts that the records imply, and the part of the metadata that follows them. */
interface Derived extends MetadataCounts {
  readonly rest?: Uint8Array;
}

/** Returns undefined if the collection is intact. `value` and `reader` must come from one snapshot. */
export async function inspectCollection(
  value: ExpandedValue,
  reader: ElementOpener,
  onRead: (records: number) => void,
): Promise<Damage | undefined> {
  const collectionId = asBuffer(value.bytes).subarray(0, collectionIdBytes);
  // Only the header of a hash's record tells whether its field has an expiry.
  const decodeContent = value.type === 'hash' ? asBuffer : decodeElementContent;
  const inspection = new Inspection(reader.openElements(collectionId, { decodeContent }), onRead);
  let corrected: Buffer | undefined;
  try {
    const stored = decodeMetadata(value.type, value.bytes);
    const derived = await deriveMetadata(value, stored, inspection);
    const things = { stream: 'records', string: 'chunks' }[value.type as string] ?? 'elements';
    if (inspection.compareCount(things, stored.size, derived.size))
      inspection.compareCount('bytes', stored.byteLength, derived.byteLength);
    if (value.type !== 'stream') inspection.lostCount = Math.max(0, stored.size - derived.size);
    corrected = Buffer.concat([replaceCounts(value.bytes, derived), derived.rest ?? noBytes]);
  } catch (cause) {
    if (!(cause instanceof RangeError)) throw cause;
    inspection.reportUnrepairable(`a record cannot be decoded: ${cause.message}`);
  }
  const { contradictions, lostCount, hiddenCount, correctedRecords, isRepairable } = inspection;
  if (contradictions.length === 0) return undefined;
  const correctedMetadata = isRepairable ? corrected : undefined;
  return { contradictions, lostCount, hiddenCount, correctedRecords, correctedMetadata };
}

function deriveMetadata(
  value: ExpandedValue,
  stored: Metadata,
  inspection: Inspection,
): Promise<Derived> {
  switch (value.type) {
    case 'set':
      return inspectSet(inspection);
    case 'zset':
      return inspectSortedSet(stored, inspection);
    case 'hash':
      return inspectHash(value, inspection);
    case 'list':
      return inspectList(stored, inspection);
    case 'string':
      return inspectString(stored, inspection);
    case 'stream':
      return inspectStream(stored.streamHead ?? noBytes, inspection);
  }
}

async function inspectSet(inspection: Inspection): Promise<Derived> {
  let [size, byteLength] = [0, 0];
  for await (const page of inspection.readRecords()) {
    size += page.length;
    for (const { id } of page) byteLength += packedBytes(elementIdToName(id));
  }
  return { size, byteLength };
}

/**
 * Derives the counts of a sorted set. It omits the score bounds, because the commit of a repair
 * recomputes them from the score index.
 */
async function inspectSortedSet(
  { scoreBounds }: Metadata,
  inspection: Inspection,
): Promise<Derived> {
  let [size, byteLength] = [0, 0];
  const indexIds = new IdDigest();
  for await (const page of inspection.readRecords())
    for (const { id, content } of page) {
      const scored = toScoredMember({ name: elementIdToName(id), content });
      const indexId = encodeBound({ ...scored, isAfter: false });
      size++;
      byteLength += scoreBytes + packedBytes(scored.member);
      indexIds.add(indexId);
      if (!isWithinBounds(indexId, scoreBounds)) inspection.hiddenCount++;
    }
  if (inspection.hiddenCount > 0)
    inspection.report(`its score bounds hide ${inspection.hiddenCount} of its ${size} members`);
  await inspection.compareScoreIndex(indexIds);
  return { size, byteLength };
}

/**
 * Derives the counts and the expiry summary of a hash. It keeps the watermark, which is the time up
 * to which fields have expired, so that no expired field comes back.
 */
async function inspectHash(value: ExpandedValue, inspection: Inspection): Promise<Derived> {
  const stored = readExpirySummary(value) ?? emptySummary;
  let [size, byteLength] = [0, 0];
  const [expiring, expired] = [new FieldTally(), new FieldTally()];
  const indexIds = new IdDigest();
  for await (const page of inspection.readRecords())
    for (const { id, content } of page) {
      const [name, field] = [elementIdToName(id), decodeField(content)];
      size++;
      byteLength += packedBytes(name) + packedBytes(field.value);
      if (field.expiresAtMs === 0) continue;
      const indexId = encodeIndexId(field.expiresAtMs, name);
      indexIds.add(indexId);
      (field.expiresAtMs > stored.watermarkMs ? expiring : expired).add(indexId);
    }
  inspection.compareCount('expiring fields', stored.expiringCount, expiring.count);
  inspection.compareCount('expired fields', stored.expiredCount, expired.count);
  if (expiring.startsBefore(stored.firstExpiringId) || expired.startsBefore(stored.firstExpiredId))
    inspection.report('a field expires before the first one that its metadata names');
  await inspection.compareScoreIndex(indexIds);
  const rest = encodeExpirySummary({
    watermarkMs: stored.watermarkMs,
    expiringCount: expiring.count,
    expiredCount: expired.count,
    firstExpiringId: expiring.firstId,
    firstExpiredId: expired.firstId,
  });
  return { size, byteLength, rest };
}

/** Counts the fields of a hash, and finds the lowest of their index ids. */
class FieldTally {
  count = 0;
  firstId: Buffer = noBytes;

  add(indexId: Buffer): void {
    if (this.count++ === 0 || indexId.compare(this.firstId) < 0) this.firstId = indexId;
  }

  startsBefore(indexId: Buffer): boolean {
    return this.count > 0 && this.firstId.compare(indexId) < 0;
  }
}

async function inspectList(stored: Metadata, inspection: Inspection): Promise<Derived> {
  let [size, byteLength, first, last] = [0, 0, stored.first, stored.first - 1];
  for await (const page of inspection.readRecords())
    for (const { id, content } of page) {
      last = decodeSequence(id);
      if (size++ === 0) first = last;
      byteLength += packedBytes(content);
    }
  if (first + size !== last + 1)
    inspection.reportUnrepairable('records are missing between its first and its last element');
  else if (first !== stored.first) inspection.report('it starts at another record than its first');
  return { size, byteLength, first };
}

/**
 * Counts the chunks of a string. It keeps the stored length, because zeros at the end of a string
 * have no records from which to derive it.
 */
async function inspectString({ byteLength }: Metadata, inspection: Inspection): Promise<Derived> {
  let [size, end] = [0, 0];
  for await (const page of inspection.readRecords())
    for (const { id, content } of page) {
      size++;
      end = decodeChunkId(id) * chunkBytes + content.length;
    }
  if (end > byteLength) inspection.reportUnrepairable('a chunk lies beyond its length');
  return { size, byteLength };
}
