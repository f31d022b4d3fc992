/**
 * Redis' glob patterns, as in KEYS, SCAN and PSUBSCRIBE: `*`, `?`, `[a-c]`, `[^a]`, and `\` to
 * escape a special character.
 */

interface ByteMatcher {
  /** The byte values that match at this position, or undefined if any byte matches. */
  readonly bytes: ReadonlySet<number> | undefined;
}

const [star, question, open, close, caret, dash, escape] = Buffer.from('*?[]^-\\');

export class Glob {
  /** Every key that matches the pattern starts with these bytes. */
  readonly prefix: Uint8Array;
  private readonly matchers: readonly (ByteMatcher | '*')[];

  constructor(pattern: Buffer) {
    const parts: (ByteMatcher | '*')[] = [];
    for (let offset = 0; offset < pattern.byteLength; offset++) {
      const byte = pattern[offset] ?? 0;
      if (byte === star) {
        if (parts.at(-1) !== '*') parts.push('*');
      } else if (byte === question) parts.push({ bytes: undefined });
      else if (byte === open) {
        const set = parseCharacterClass(pattern, offset + 1);
        parts.push({ bytes: set.bytes });
        offset = set.end;
      } else if (byte === escape && offset + 1 < pattern.byteLength)
        parts.push({ bytes: new Set([pattern[++offset] ?? 0]) });
      else parts.push({ bytes: new Set([byte]) });
    }
    this.matchers = parts;
    this.prefix = extractPrefix(parts);
  }

  /**
   * Tests the text in O(text length * pattern length) time, because a mismatch backtracks only to
   * the last star.
   */
  matches(text: Uint8Array): boolean {
    const { matchers } = this;
    let [offset, part] = [0, 0];
    let [starPart, starOffset] = [-1, 0];
    while (offset < text.byteLength) {
      const current = matchers[part];
      if (current === '*') {
        [starPart, starOffset] = [part, offset];
        part++;
      } else if (current !== undefined && current.bytes?.has(text[offset] ?? 0) !== false) {
        offset++;
        part++;
      } else if (starPart >= 0) {
        part = starPart + 1;
        offset = ++starOffset;
      } else return false;
    }
    while (matchers[part] === '*') part++;
    return part === matchers.length;
  }
}

/**
 * Returns the part of a pattern before its first wildcard. Unlike compiling a Glob, this takes no
 * more memory than the pattern.
 */
export function findLiteralPrefix(pattern: Buffer): Uint8Array {
  const prefix = new Uint8Array(pattern.byteLength);
  let length = 0;
  for (let offset = 0; offset < pattern.byteLength; offset++) {
    const byte = pattern[offset];
    if (byte === star || byte === question || byte === open) break;
    if (byte === escape && offset + 1 < pattern.byteLength) offset++;
    prefix[length++] = pattern[offset] ?? 0;
  }
  return prefix.subarray(0, length);
}

/**
 * Parses a character class such as `[a-c]`. `end` is the offset of the closing bracket, or the
 * pattern's length if there is none.
 */
function parseCharacterClass(
  pattern: Buffer,
  begin: number,
): { bytes: ReadonlySet<number>; end: number } {
  const isInverted = pattern[begin] === caret;
  const members = new Set<number>();
  let offset = isInverted ? begin + 1 : begin;
  for (; offset < pattern.byteLength && pattern[offset] !== close; offset++) {
    if (pattern[offset] === escape && offset + 1 < pattern.byteLength) offset++;
    const first = pattern[offset] ?? 0;
    if (pattern[offset + 1] !== dash || offset + 2 >= pattern.byteLength) members.add(first);
    else {
      const last = pattern[offset + 2] ?? 0;
      for (let byte = Math.min(first, last); byte <= Math.max(first, last); byte++)
        members.add(byte);
      offset += 2;
    }
  }
  if (!isInverted) return { bytes: members, end: offset };
  const others = Array.from({ length: 256 }, (_, byte) => byte).filter(
    (byte) => !members.has(byte),
  );
  return { bytes: new Set(others), end: offset };
}

function extractPrefix(parts: readonly (ByteMatcher | '*')[]): Uint8Array {
  const bytes: number[] = [];
  for (const part of parts) {
    if (part === '*' || part.bytes?.size !== 1) break;
    bytes.push(...part.bytes);
  }
  return Buffer.from(bytes);
}
