/**
 * Commands out of the bytes of a Redis client: arrays of bulk strings, and inline commands as a person types them
 * into telnet. Pieces may be cut anywhere. An argument over the limit is skipped, not stored, so that a client
 * that sends it gets an error and keeps its connection.
 */

export interface ReaderLimits {
  /** Bytes of one argument. */
  readonly argumentBytesMax: number;
  /** Bytes of all arguments of a command. */
  readonly commandBytesMax: number;
  readonly argumentsMax: number;
  /** Undefined: there are few clients. */
  readonly unfinished?: Unfinished;
}

/** What all clients of a port have sent of commands that are not whole yet. */
export interface Unfinished {
  bytes: number;
  readonly bytesMax: number;
  /** Commands up to this size are never refused for what other clients hold. */
  readonly exemptBytes?: number;
}

/** The number of a command's arguments, with its name, and their bytes. */
export interface CommandSize {
  readonly count: number;
  readonly bytes: number;
}

export type ReadCommand =
  | { readonly kind: 'command'; readonly words: readonly Buffer[] }
  /** Over a limit; the bytes are gone and the next command can be read. */
  | { readonly kind: 'tooLarge'; readonly what: string; readonly limit: number }
  /** No command: the connection ends with this error, and what follows is ignored. */
  | { readonly kind: 'broken'; readonly why: string };

/** The bytes are no command. */
class Broken extends Error {
  override readonly name = 'Broken';
}

/** A line with a length, and an inline command. */
const lineBytesMax = 64 * 1024;
/** Redis' own limit for the length that a client may announce. */
const announcedBytesMax = 512 * 1024 * 1024;
const announcedCountMax = 1024 * 1024;

const newline = 0x0a;
const carriageReturn = 0x0d;
const [asterisk, dollar, minus, zero, nine] = [0x2a, 0x24, 0x2d, 0x30, 0x39];
/** A loop copies so many bytes in less time than a call into Node takes. */
const loopBytesMax = 48;
const digitsMax = 12;
const none: Buffer = Buffer.alloc(0);

export class CommandReader {
  private readonly limits: ReaderLimits;
  private bytes: Buffer = none;
  /** Up to here they are read. */
  private at = 0;
  private words: Buffer[] = [];
  /** Arguments of the current command that are still to come. */
  private missing = 0;
  /** Length of the argument whose bytes are coming; undefined: its length comes first. */
  private length: number | undefined;
  /** Bytes of a too large argument that are still to be skipped, with its line end. */
  private skipping = 0;
  private size = 0;
  /** Its part of `unfinished`. */
  private held = 0;
  private excess: Extract<ReadCommand, { kind: 'tooLarge' }> | undefined;
  private isBroken = false;

  constructor(limits: ReaderLimits) {
    this.limits = limits;
  }

  /** All commands that are whole with this piece. */
  push(piece: Buffer): readonly ReadCommand[] {
    const found: ReadCommand[] = [];
    if (this.isBroken) return found;
    const hasRest = this.at < this.bytes.length;
    this.bytes = hasRest ? Buffer.concat([this.bytes.subarray(this.at), piece]) : piece;
    this.at = 0;
    try {
      for (let command = this.next(); command !== undefined; command = this.next())
        if (command !== 'more') found.push(command);
    } catch (problem) {
      if (!(problem instanceof Broken)) throw problem;
      this.isBroken = true;
      this.at = this.bytes.length;
      found.push({ kind: 'broken', why: problem.message });
    }
    this.holdUnread();
    // Many clients may have announced their arguments while there was room, and send them now.
    if (this.length !== undefined && this.refuseIfNoRoom(0)) {
      this.skipping = this.length + 2;
      this.length = undefined;
      this.skip();
      this.holdUnread();
    }
    // An idle client must not keep the last piece in memory.
    if (this.at >= this.bytes.length) {
      this.bytes = none;
      this.at = 0;
    }
    return found;
  }

  /** A command has begun, and is incomplete. */
  get isUnfinished(): boolean {
    return this.missing > 0 || this.bytes.length > 0;
  }

  /** What the client has announced or sent of the incomplete command. */
  get unfinishedSize(): CommandSize {
    const { missing, words, size, held } = this;
    return { count: words.length + missing, bytes: Math.max(missing > 0 ? size : 0, held) };
  }

  /** No more bytes come. */
  close(): void {
    this.hold(0);
  }

  private holdUnread(): void {
    const words = this.words.reduce((sum, { byteLength }) => sum + byteLength, 0);
    this.hold(words + this.bytes.length - this.at);
  }

  private hold(bytes: number): void {
    const { unfinished } = this.limits;
    if (unfinished !== undefined) unfinished.bytes += bytes - this.held;
    this.held = bytes;
  }

  /** Undefined: more bytes are needed. `more`: a part of a command was read. */
  private next(): ReadCommand | 'more' | undefined {
    if (this.skipping > 0) return this.skip();
    if (this.length !== undefined) return this.argument(this.length);
    const start = this.at;
    const stop = this.endOfLine();
    if (stop === undefined) return undefined;
    return this.missing > 0 ? this.lengthLine(start, stop) : this.firstLine(start, stop);
  }

  /** Reads a line, and returns where its end begins. */
  private endOfLine(): number | undefined {
    const { bytes, at } = this;
    if (at === bytes.length) return undefined;
    // Most lines hold a short number, and end before a call into Node has begun.
    const near = Math.min(at + digitsMax, bytes.length - 1);
    let end = at;
    while (end < near && bytes[end] !== newline) end++;
    if (bytes[end] !== newline) end = bytes.indexOf(newline, end);
    if (end < 0) {
      if (bytes.length - at > lineBytesMax)
        throw new Broken(this.missing > 0 ? 'too big bulk count string' : 'too big inline request');
      return undefined;
    }
    this.at = end + 1;
    return end > at && bytes[end - 1] === carriageReturn ? end - 1 : end;
  }

  private firstLine(start: number, stop: number): ReadCommand | 'more' {
    if (this.bytes[start] !== asterisk) {
      const words = inlineWords(this.bytes.toString('latin1', start, stop));
      return words.length === 0 ? 'more' : { kind: 'command', words };
    }
    const count = countIn(this.bytes, start + 1, stop);
    if (count === undefined || count > announcedCountMax)
      throw new Broken('invalid multibulk length');
    if (count <= 0) return 'more';
    this.missing = count;
    this.size = 0;
    if (count > this.limits.argumentsMax)
      this.exceed('number of arguments', this.limits.argumentsMax);
    return 'more';
  }

  private lengthLine(start: number, stop: number): 'more' {
    if (start === stop || this.bytes[start] !== dollar)
      throw new Broken(
        `expected '$', got '${this.bytes.toString('latin1', start, Math.min(stop, start + 1))}'`,
      );
    const length = countIn(this.bytes, start + 1, stop);
    if (length === undefined || length < 0 || length > announcedBytesMax)
      throw new Broken('invalid bulk length');
    const { argumentBytesMax, commandBytesMax } = this.limits;
    this.size += length;
    if (length > argumentBytesMax) this.exceed('length of an argument in bytes', argumentBytesMax);
    else if (this.size > commandBytesMax)
      this.exceed('size of a command in bytes', commandBytesMax);
    else this.refuseIfNoRoom(length);
    if (this.excess === undefined) this.length = length;
    else this.skipping = length + 2;
    return 'more';
  }

  /** Returns whether the current command is refused, because `more` bytes do not fit beside those of all clients. */
  private refuseIfNoRoom(more: number): boolean {
    const { unfinished } = this.limits;
    if (unfinished === undefined || unfinished.bytes + more <= unfinished.bytesMax) return false;
    if (this.size <= (unfinished.exemptBytes ?? 0)) return false;
    this.exceed('size of the unfinished commands of all clients in bytes', unfinished.bytesMax);
    return true;
  }

  private exceed(what: string, limit: number): void {
    this.words = [];
    this.excess ??= { kind: 'tooLarge', what, limit };
  }

  private argument(length: number): ReadCommand | 'more' | undefined {
    const { bytes, at } = this;
    if (bytes.length - at < length + 2) return undefined;
    // A copy: a view would keep the whole piece of the socket in memory for a short key.
    const word = Buffer.allocUnsafe(length);
    if (length > loopBytesMax) word.set(bytes.subarray(at, at + length));
    else for (let n = 0; n < length; n++) word[n] = bytes[at + n] ?? 0;
    this.words.push(word);
    this.at += length + 2;
    this.length = undefined;
    return this.ended();
  }

  private skip(): ReadCommand | 'more' | undefined {
    const skipped = Math.min(this.skipping, this.bytes.length - this.at);
    if (skipped === 0) return undefined;
    this.skipping -= skipped;
    this.at += skipped;
    return this.skipping > 0 ? undefined : this.ended();
  }

  private ended(): ReadCommand | 'more' {
    this.missing--;
    if (this.missing > 0) return 'more';
    const { words, excess } = this;
    this.words = [];
    this.excess = undefined;
    return excess ?? { kind: 'command', words };
  }
}

/** The number that a line has from `start` on; undefined: there is none, or a very long one. */
function countIn(bytes: Buffer, start: number, stop: number): number | undefined {
  const isNegative = bytes[start] === minus;
  const first = isNegative ? start + 1 : start;
  if (stop <= first || stop - first > digitsMax) return undefined;
  let count = 0;
  for (let at = first; at < stop; at++) {
    const digit = bytes[at] ?? 0;
    if (digit < zero || digit > nine) return undefined;
    count = 10 * count + digit - zero;
  }
  return isNegative ? -count : count;
}

const escapes: Readonly<Record<string, string>> = { n: '\n', r: '\r', t: '\t', b: '\b', a: '\x07' };

/** Those of ASCII: other bytes belong to keys and values. */
const blanks = /^[ \t-\r]+/;

/** Splits an inline command as redis-cli does: "..." with escapes, '...' without. */
function inlineWords(line: string): Buffer[] {
  const words: Buffer[] = [];
  let rest = line.replace(blanks, '');
  while (rest !== '') {
    const quoted =
      /^"((?:[^"\\]|\\.)*)"(?=[ \t-\r]|$)|^'((?:[^'\\]|\\.)*)'(?=[ \t-\r]|$)|^([^ \t-\r"']+)/.exec(
        rest,
      );
    if (quoted === null) throw new Broken('unbalanced quotes in request');
    const [all, double, single, plain] = quoted;
    const text =
      double === undefined ? (single?.replaceAll("\\'", "'") ?? plain ?? '') : unescaped(double);
    words.push(Buffer.from(text, 'latin1'));
    rest = rest.slice(all.length).replace(blanks, '');
  }
  return words;
}

function unescaped(text: string): string {
  return text.replace(/\\(?:x([0-9a-fA-F]{2})|(.))/g, (_, hex?: string, letter = '') =>
    hex === undefined
      ? (escapes[letter as string] ?? String(letter))
      : String.fromCharCode(parseInt(hex, 16)),
  );
}
