/**
 * What all collections have in common. A small one is one record, and wholly in memory here. Above that each element has a
 * record of its own: then an object has in memory what the work has changed, and reads the rest when it is asked for.
 */
import { KvError } from '../../errors.js';
import type { CollectionType } from './collection-type.js';
import type { ElementId, StoredElements } from './stored-elements.js';

export interface CollectionValue {
  readonly type: CollectionType;
  /** Number of elements. */
  readonly size: number;
  /** Bytes of all elements, as `encode` has them. */
  readonly byteLength: number;
  /** Rises with every change. */
  readonly changes: number;
  /** Number of the first element in a list, where they are numbered; otherwise 0. */
  readonly first: number;
  /** Only a sorted set has it. */
  findScoreBounds?(): ScoreBounds | undefined;
  /** Undefined: there are none, and all elements are in memory. */
  readonly stored: StoredElements | undefined;
  /** All elements as one record. Only where none are stored. */
  encode(): Buffer;
  /** What has changed, element by element, since they were stored; all elements if none are. */
  elementChanges(): Iterable<ElementChange>;
}

/** Elements of large collections that change in one piece of work: each costs apply some 30 us. */
export const changedElementsMax = 10_000;

export function writeSetTooLargeError(
  unit: 'bytes' | 'elements',
  size: number,
  limit: number,
): KvError {
  return new KvError(
    `what changes together has ${size} ${unit}, the limit is ${limit}: change less at once`,
    { code: 'KV_TOO_LARGE', outcome: 'notApplied', limit, size },
  );
}

export interface ElementChange {
  readonly id: ElementId;
  /** Undefined: it is gone. */
  readonly content: Buffer | undefined;
}

/** What the value record of a collection says whose elements have records of their own. */
export interface CollectionMetadata {
  readonly elements: StoredElements;
  readonly size: number;
  readonly byteLength: number;
  /** Place of a list's first element; otherwise 0. */
  readonly first: number;
  /** Undefined unless the head of a sorted set has them. */
  readonly scoreBounds?: ScoreBounds | undefined;
}

/** The first and the last id in the score index of a sorted set, or prefixes of them. */
export interface ScoreBounds {
  readonly first: ElementId;
  readonly last: ElementId;
}
