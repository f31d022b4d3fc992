/**
 * Redis' glob patterns, as in KEYS, SCAN and PSUBSCRIBE: `*`, `?`, `[a-c]`, `[^a]`, and `\` to
 * escape a special character.
 *
 * Matching uses the bit-parallel Shift-And algorithm, which never backtracks. Bit n of the state is set
 * if the text so far can match the first n positions of the pattern. A star takes no position, but
 * keeps the bit at its place set. For example, after `ab` the pattern `a*bc` has the bits 1 and 2.
 */
import { cheapStepUnits, tightLoopUnits, type WorkMeter } from '../../shard/values/work-meter.js';

const star = '*'.charCodeAt(0);
const question = '?'.charCodeAt(0);
const open = '['.charCodeAt(0);
const close = ']'.charCodeAt(0);
const caret = '^'.charCodeAt(0);
const dash = '-'.charCodeAt(0);
const escape = '\\'.charCodeAt(0);

/** This row of a glob's table, for `?` and `[^...]`, follows those of the 256 byte values. */
const invertedRow = 256;
/** The last row of a glob's table is for the stars. */
const starRow = 257;
const rowCount = starRow + 1;
/** `filter` may yield after this many bytes of a text. */
const sliceBytes = 1024;
/** `matchesWithin` consults its budget after this many bytes. */
const budgetedBytes = 256;

export class Glob {
  /** Every key that matches the pattern starts with these bytes. */
  readonly prefix: Uint8Array;
  /**
   * Each row has one bit per position. A byte's row marks the positions that list it, `invertedRow`
   * those that match the bytes they do not list, and `starRow` those that follow a star.
   */
  private readonly table: Int32Array;
  private readonly wordsPerRow: number;
  private readonly positions: number = 0;

  constructor(pattern: Buffer) {
    this.wordsPerRow = (pattern.length >> 5) + 1;
    this.table = new Int32Array(rowCount * this.wordsPerRow);
    this.prefix = Buffer.from(findLiteralPrefix(pattern));
    for (let offset = 0; offset < pattern.length; offset++) {
      const byte = pattern[offset] ?? 0;
      if (byte === star) this.mark(starRow);
      else if (byte === question) this.mark(invertedRow);
      else if (byte === open) offset = this.markCharacterClass(pattern, offset + 1);
      else this.mark(byte === escape ? (pattern[++offset] ?? byte) : byte);
      if (byte !== star) this.positions++;
    }
  }

  /** Tests the text in O(text length * pattern length / 32) time. */
  matches(text: Uint8Array): boolean {
    const state = this.createState();
    return this.advance(state, text, 0, text.length) === true;
  }

  /**
   * Works like `matches`, but limits the work for a caller that cannot yield. Matching beyond the first
   * `budgetedBytes` of the text is charged to `budget`. Returns undefined if the budget runs out.
   */
  matchesWithin(text: Uint8Array, budget: { steps: number }): boolean | undefined {
    const state = this.createState();
    for (let from = 0; from === 0 || budget.steps > 0; from += budgetedBytes) {
      if (from > 0) budget.steps -= budgetedBytes * state.length;
      const isMatch = this.advance(state, text, from, Math.min(text.length, from + budgetedBytes));
      if (isMatch !== undefined) return isMatch;
    }
    return undefined;
  }

  /** Returns the items whose text matches, and yields to the event loop as needed. */
  async filter<T>(
    items: readonly T[],
    getText: (item: T) => Uint8Array,
    work: WorkMeter,
  ): Promise<T[]> {
    const found: T[] = [];
    for (const item of items) {
      const [text, state] = [getText(item), this.createState()];
      let isMatch: boolean | undefined;
      for (let from = 0; isMatch === undefined; from += sliceBytes) {
        const to = Math.min(text.length, from + sliceBytes);
        isMatch = this.advance(state, text, from, to);
        if (work.charge(cheapStepUnits + (to - from) * this.wordsPerRow * tightLoopUnits))
          await work.pause();
      }
      if (isMatch) found.push(item);
    }
    return found;
  }

  /** Returns the initial state, a bit set in 32-bit words that grows as higher bits are set. */
  private createState(): number[] {
    return [1];
  }

  /**
   * Consumes the bytes [from, to). Returns whether the text matches, or undefined if that depends on
   * later bytes.
   */
  private advance(
    state: number[],
    text: Uint8Array,
    from: number,
    to: number,
  ): boolean | undefined {
    const { table, wordsPerRow, positions } = this;
    if (text.length < positions) return false;
    const lastWord = positions >> 5;
    const lastBit = 1 << (positions & 31);
    const trailingStar = (table[starRow * wordsPerRow + lastWord] ?? 0) & lastBit;
    for (let offset = from; offset < to; offset++) {
      if (((state[lastWord] ?? 0) & trailingStar) !== 0) return true;
      const row = (text[offset] ?? 0) * wordsPerRow;
      let carry = 0;
      let alive = 0;
      for (let word = 0; word < state.length || carry !== 0; word++) {
        const bits = state[word] ?? 0;
        const matched =
          bits & ((table[row + word] ?? 0) ^ (table[invertedRow * wordsPerRow + word] ?? 0));
        const next = (matched << 1) | carry | (bits & (table[starRow * wordsPerRow + word] ?? 0));
        state[word] = next;
        alive |= next;
        carry = matched >>> 31;
      }
      if (alive === 0) return false;
    }
    return to < text.length ? undefined : ((state[lastWord] ?? 0) & lastBit) !== 0;
  }

  /** Sets the bit of the next position in a row. */
  private mark(row: number): void {
    const at = row * this.wordsPerRow + (this.positions >> 5);
    this.table[at] = (this.table[at] ?? 0) | (1 << (this.positions & 31));
  }

  /** Parses a class such as `[a-c]`. Returns the offset of its closing bracket, or the pattern's length. */
  private markCharacterClass(pattern: Buffer, begin: number): number {
    const isInverted = pattern[begin] === caret;
    if (isInverted) this.mark(invertedRow);
    let offset = isInverted ? begin + 1 : begin;
    for (; offset < pattern.length && pattern[offset] !== close; offset++) {
      if (pattern[offset] === escape && offset + 1 < pattern.length) offset++;
      const first = pattern[offset] ?? 0;
      if (pattern[offset + 1] === dash && offset + 2 < pattern.length) offset += 2;
      const last = pattern[offset] ?? 0;
      for (let byte = Math.min(first, last); byte <= Math.max(first, last); byte++) this.mark(byte);
    }
    return offset;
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
