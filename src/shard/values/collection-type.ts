/** The collection types and their numeric codes in stored records and log commands. */

/** The names as the Redis TYPE command reports them, in code order starting at 2. */
const types = ['hash', 'list', 'set', 'zset'] as const;
export type CollectionType = (typeof types)[number];
const stringCode = 1;

/** Validates the name of a collection type. Throws RangeError for an unknown name. */
export function parseCollectionType(name: string): CollectionType {
  const type = types.find((each) => each === name);
  if (type === undefined) throw new RangeError(`no collection is a ${name}`);
  return type;
}

export function encodeType(type: CollectionType | undefined): number {
  return type === undefined ? stringCode : stringCode + 1 + types.indexOf(type);
}

/** Returns the collection type for a code, or undefined for the string type. */
export function decodeType(code: number): CollectionType | undefined {
  if (code === stringCode) return undefined;
  const type = types[code - stringCode - 1];
  if (type === undefined) throw new RangeError(`value of type ${code}: use a newer program`);
  return type;
}
