/**
 * The interface shared by all collections. A small collection is *packed* into one record and is
 * fully in memory. A large one is *expanded* into one record per element; its object buffers the
 * job's changes in memory and reads other elements on demand.
 */
import { tooLargeError, type KvError } from '../../runtime/errors.js';
import type { CollectionType, ElementType } from './collection-type.js';
import type { ElementId, StoredElements } from './stored-elements.js';
import type { WorkMeter } from './work-meter.js';

export interface CollectionValue {
  readonly type: CollectionType;
  /** The meter of the job that holds the collection. The asynchronous methods yield through it. */
  work: WorkMeter;
  /** The number of elements. */
  readonly size: number;
  /** The size of all elements in the packed encoding. */
  readonly byteLength: number;
  /** A counter that increases with every modification. */
  readonly changes: number;
  /** The sequence number of a list's first element, or 0 for other types. */
  readonly first: number;
  /** The number of elements that a hash, set or sorted set has lost under its collection id. */
  readonly removedCount?: number;
  /** The number of a hash's fields that have an expiry. */
  readonly expiringCount?: number;
  /** The number of a hash's expired fields that are still stored. `size` omits them. */
  readonly expiredCount?: number;
  /** Encodes what a hash with expiring fields adds to the metadata. */
  encodeExpirySummary?(): Uint8Array;
  /** Returns the bounds of the score index. Only sorted sets implement this. */
  findScoreBounds?(): ScoreBounds | undefined;
  /** Encodes what a stream adds to the metadata. Only streams implement this. */
  encodeStreamHead?(): Buffer;
  /** The element records in the engine, or undefined if all elements are in memory. */
  readonly stored: StoredElements | undefined;
  /** Encodes all elements as one packed record. Valid only if `stored` is undefined. */
  encode(): Buffer;
  /** Lists the elements that differ from `stored`, or all elements if `stored` is undefined. */
  elementChanges(): Iterable<ElementChange>;
}

export function writeSetTooLargeError(
  unit: 'bytes' | 'elements',
  size: number,
  limit: number,
): KvError {
  return tooLargeError(
    `what changes together has ${size} ${unit}, the limit is ${limit}: change less at once`,
    { limit, size },
  );
}

export interface ElementChange {
  readonly id: ElementId;
  /** Set if the element's type differs from that of its collection. */
  readonly type?: ElementType;
  /** The new content, or undefined if the element was removed. */
  readonly content: Buffer | undefined;
}

/** The content of the value record of an expanded collection (one record per element). */
export interface CollectionMetadata {
  readonly elements: StoredElements;
  /** The number of elements. */
  readonly size: number;
  readonly byteLength: number;
  /** The sequence number of a list's first element, or 0 for other types. */
  readonly first: number;
  /** The number of elements that a hash, set or sorted set has lost under its collection id. */
  readonly removedCount?: number;
  /** The bounds of the score index, if this is a sorted set whose metadata includes them. */
  readonly scoreBounds?: ScoreBounds | undefined;
  /** The encoded head, if this is a stream. */
  readonly streamHead?: Buffer | undefined;
}

/** The first and last id in a sorted set's score index, possibly truncated to a prefix. */
export interface ScoreBounds {
  readonly first: ElementId;
  readonly last: ElementId;
}
