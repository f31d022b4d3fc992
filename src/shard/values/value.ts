/**
 * The in-memory value types that commands operate on. A string is a Buffer, unless it is expanded.
 * An expanded string or a collection is an object that is modified in place.
 */
import type { CollectionType } from './collection-type.js';
import type { HashValue } from './hash-value.js';
import type { ListValue } from './list-value.js';
import type { SetValue } from './set-value.js';
import type { SortedSetValue } from './sorted-set-value.js';
import type { StreamValue } from './stream/stream-value.js';
import type { ExpandedString } from './string/expanded-string.js';

export type StringValue = Buffer | ExpandedString;

/** Maps each Redis type name to its in-memory representation. */
export interface Values {
  readonly string: StringValue;
  readonly hash: HashValue;
  readonly list: ListValue;
  readonly set: SetValue;
  readonly zset: SortedSetValue;
  readonly stream: StreamValue;
}

export type { CollectionType } from './collection-type.js';
export type { CollectionValue, ElementChange, CollectionMetadata } from './collection-value.js';

/** The type names as the Redis TYPE command reports them. */
export type ValueType = keyof Values;
export type Value = Values[ValueType];
export type Collection = Values[CollectionType];

export function getValueType(value: Value): ValueType {
  return Buffer.isBuffer(value) ? 'string' : value.type;
}

export function isString(value: Value): value is StringValue {
  return getValueType(value) === 'string';
}
