/**
 * Redis' glob patterns, as in KEYS, SCAN and PSUBSCRIBE: `*`, `?`, `[a-c]`, `[^a]`, and `\` to
 * escape a special character.
 */

interface One {
  /** The byte values that match at this position, or undefined if any byte matches. */
  readonly bytes: ReadonlySet<number> | undefined;
}

const [star, question, open, close, caret, dash, escape] = Buffer.from('*?[]^-\\');

export class Glob {
  /** Every key that matches the pattern starts with these bytes. */
  readonly prefix: Uint8Array;
  private readonly parts: readonly (One | '*')[];

  constructor(pattern: Buffer) {
    const parts: (One | '*')[] = [];
    for (let at = 0; at < pattern.byteLength; at++) {
      const byte = pattern[at] ?? 0;
      if (byte === star) {
        if (parts.at(-1) !== '*') parts.push('*');
      } else if (byte === question) parts.push({ bytes: undefined });
      else if (byte === open) {
        const set = setIn(pattern, at + 1);
        parts.push({ bytes: set.bytes });
        at = set.end;
      } else if (byte === escape && at + 1 < pattern.byteLength)
        parts.push({ bytes: new Set([pattern[++at] ?? 0]) });
      else parts.push({ bytes: new Set([byte]) });
    }
    this.parts = parts;
    this.prefix = prefixOf(parts);
  }

  /**
   * Tests the text in O(text length * pattern length) time, because a mismatch backtracks only to
   * the last star.
   */
  matches(text: Uint8Array): boolean {
    const { parts } = this;
    let [at, part] = [0, 0];
    let [starPart, starAt] = [-1, 0];
    while (at < text.byteLength) {
      const current = parts[part];
      if (current === '*') {
        [starPart, starAt] = [part, at];
        part++;
      } else if (current !== undefined && current.bytes?.has(text[at] ?? 0) !== false) {
        at++;
        part++;
      } else if (starPart >= 0) {
        part = starPart + 1;
        at = ++starAt;
      } else return false;
    }
    while (parts[part] === '*') part++;
    return part === parts.length;
  }
}

/**
 * Returns the part of a pattern before its first wildcard. Unlike compiling a Glob, this takes no
 * more memory than the pattern.
 */
export function literalPrefix(pattern: Buffer): Uint8Array {
  const prefix = new Uint8Array(pattern.byteLength);
  let length = 0;
  for (let at = 0; at < pattern.byteLength; at++) {
    const byte = pattern[at];
    if (byte === star || byte === question || byte === open) break;
    if (byte === escape && at + 1 < pattern.byteLength) at++;
    prefix[length++] = pattern[at] ?? 0;
  }
  return prefix.subarray(0, length);
}

/**
 * Parses a character class such as `[a-c]`. `end` is the offset of the closing bracket, or the
 * pattern's length if there is none.
 */
function setIn(pattern: Buffer, begin: number): { bytes: ReadonlySet<number>; end: number } {
  const isInverted = pattern[begin] === caret;
  const named = new Set<number>();
  let at = isInverted ? begin + 1 : begin;
  for (; at < pattern.byteLength && pattern[at] !== close; at++) {
    if (pattern[at] === escape && at + 1 < pattern.byteLength) at++;
    const first = pattern[at] ?? 0;
    if (pattern[at + 1] !== dash || at + 2 >= pattern.byteLength) named.add(first);
    else {
      const last = pattern[at + 2] ?? 0;
      for (let byte = Math.min(first, last); byte <= Math.max(first, last); byte++) named.add(byte);
      at += 2;
    }
  }
  if (!isInverted) return { bytes: named, end: at };
  const others = Array.from({ length: 256 }, (_, byte) => byte).filter((byte) => !named.has(byte));
  return { bytes: new Set(others), end: at };
}

function prefixOf(parts: readonly (One | '*')[]): Uint8Array {
  const bytes: number[] = [];
  for (const part of parts) {
    if (part === '*' || part.bytes?.size !== 1) break;
    bytes.push(...part.bytes);
  }
  return Buffer.from(bytes);
}
