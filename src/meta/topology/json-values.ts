/**
 * Compares and hashes JSON values. Field order is ignored, because it depends on how a node
 * obtained the value.
 */

export function isSameJson(a: unknown, b: unknown): boolean {
  if (a === b) return true;
  if (Array.isArray(a))
    return (
      Array.isArray(b) && a.length === b.length && a.every((each, at) => isSameJson(each, b[at]))
    );
  if (!isRecord(a) || !isRecord(b)) return false;
  for (const name in a) if (!isSameJson(a[name], b[name])) return false;
  return Object.keys(a).length === Object.keys(b).length;
}

/**
 * Computes a non-cryptographic 32-bit hash of a JSON value. Nodes compare these hashes, so the
 * algorithm must be the same in all releases.
 */
export function jsonHash(value: unknown): number {
  if (typeof value === 'number') return mixHash(mixHash(1, value), value / 2 ** 32);
  if (Array.isArray(value))
    return value.reduce<number>((hash, each) => mixHash(hash, jsonHash(each)), 2);
  if (!isRecord(value)) return hashString(String(value));
  let sum = 0;
  for (const name in value) {
    const field = value[name];
    if (field !== undefined) sum = (sum + mixHash(hashString(name), jsonHash(field))) | 0;
  }
  return mixHash(3, sum);
}

function isRecord(value: unknown): value is Readonly<Record<string, unknown>> {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}

/** Hashes a string with FNV-1a. */
function hashString(text: string): number {
  let hash = 0x811c9dc5 | 0;
  for (let at = 0; at < text.length; at++) hash = Math.imul(hash ^ text.charCodeAt(at), 0x01000193);
  return hash;
}

/** Mixes the low 32 bits of `value` into a hash, using the MurmurHash3 finalizer. */
function mixHash(hash: number, value: number): number {
  let bits = Math.imul(hash, 0x9e3779b1) ^ value;
  bits = Math.imul(bits ^ (bits >>> 16), 0x85ebca6b);
  bits = Math.imul(bits ^ (bits >>> 13), 0xc2b2ae35);
  return bits ^ (bits >>> 16);
}
