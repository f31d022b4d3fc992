/**
 * Values behind keys, as commands work on them. A string is its bytes; collections are objects that are changed in
 * place.
 */
import type { CollectionType } from './collection-type.js';
import type { HashValue } from './hash-value.js';
import type { ListValue } from './list-value.js';
import type { SetValue } from './set-value.js';
import type { SortedSetValue } from './sorted-set-value.js';

export interface Values {
  readonly string: Buffer;
  readonly hash: HashValue;
  readonly list: ListValue;
  readonly set: SetValue;
  readonly zset: SortedSetValue;
}

export type { CollectionType } from './collection-type.js';
export type { CollectionValue, ElementChange, CollectionMetadata } from './collection-value.js';

/** Names that Redis clients know. */
export type ValueType = keyof Values;
export type Value = Values[ValueType];
export type Collection = Values[CollectionType];

export function getValueType(value: Value): ValueType {
  return Buffer.isBuffer(value) ? 'string' : value.type;
}
