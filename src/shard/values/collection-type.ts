/** The types of collections, with the codes that records and commands have for them. */

/** By their code, from 2 on. Redis clients know these names. */
const types = ['hash', 'list', 'set', 'zset'] as const;
export type CollectionType = (typeof types)[number];
const stringCode = 1;

/** Throws RangeError for another name. */
export function parseCollectionType(name: string): CollectionType {
  const type = types.find((each) => each === name);
  if (type === undefined) throw new RangeError(`no collection is a ${name}`);
  return type;
}

export function encodeType(type: CollectionType | undefined): number {
  return type === undefined ? stringCode : stringCode + 1 + types.indexOf(type);
}

/** Undefined: a string. */
export function decodeType(code: number): CollectionType | undefined {
  if (code === stringCode) return undefined;
  const type = types[code - stringCode - 1];
  if (type === undefined) throw new RangeError(`value of type ${code}: use a newer program`);
  return type;
}
