/** The collection types and their numeric codes in stored records and log commands. */

/** The names as the Redis TYPE command reports them, in code order starting at 2. */
const collectionTypes = ['hash', 'list', 'set', 'zset', 'stream'] as const;
export type CollectionType = (typeof collectionTypes)[number];
/**
 * A lease is stored like a collection, but Redis commands cannot open it. The type `string` marks an
 * expanded string and its chunks. A string in one record has no stored type.
 */
export type StoredType = CollectionType | 'lease' | 'string';
const stringTypeCode = 1;
const leaseTypeCode = 7;
const expandedStringTypeCode = 8;

/** Validates the name of a collection type. Throws RangeError for an unknown name. */
export function parseCollectionType(name: string): CollectionType {
  const type = collectionTypes.find((each) => each === name);
  if (type === undefined) throw new RangeError(`no collection is a ${name}`);
  return type;
}

export function parseStoredType(name: string): StoredType {
  return name === 'lease' ? name : parseCollectionType(name);
}

export function decodeStoredType(code: number): StoredType | undefined {
  return code === leaseTypeCode ? 'lease' : decodeType(code);
}

export function encodeType(type: StoredType | undefined): number {
  if (type === 'lease') return leaseTypeCode;
  if (type === 'string') return expandedStringTypeCode;
  return type === undefined ? stringTypeCode : stringTypeCode + 1 + collectionTypes.indexOf(type);
}

/** Returns the type for a code, or undefined for a string in one record. */
export function decodeType(code: number): CollectionType | 'string' | undefined {
  if (code === expandedStringTypeCode) return 'string';
  if (code === stringTypeCode) return undefined;
  const type = collectionTypes[code - stringTypeCode - 1];
  if (type === undefined) throw new RangeError(`value of type ${code}: use a newer program`);
  return type;
}

/** An element has the type of its collection, unless it is a hash field with an expiry. */
export type ElementType = StoredType | 'expiringField';
const expiringFieldCode = 10;

export function encodeElementType(type: ElementType): number {
  return type === 'expiringField' ? expiringFieldCode : encodeType(type);
}

export function decodeElementType(code: number): ElementType {
  const type = code === expiringFieldCode ? 'expiringField' : decodeStoredType(code);
  if (type === undefined) throw new RangeError('an element of a string');
  return type;
}
