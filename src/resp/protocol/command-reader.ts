/**
 * An incremental RESP parser for the commands of one client. The parser accepts arrays of bulk
 * strings, and inline commands as typed into telnet. Input chunks may be split at any byte.
 *
 * An argument over the size limit is skipped instead of buffered, so the client gets an error and
 * keeps its connection.
 */

export interface ReaderLimits {
  /** The size limit of one argument. */
  readonly argumentBytesMax: number;
  /** The size limit of all arguments of one command together. */
  readonly commandBytesMax: number;
  readonly argumentsMax: number;
  /**
   * The memory budget that this parser shares with the port's other clients. Without it, only the
   * per-command limits apply.
   */
  readonly unfinished?: Unfinished;
}

/** Counts and limits the bytes of incomplete commands that all clients of a port have buffered. */
export interface Unfinished {
  bytes: number;
  readonly bytesMax: number;
  /** Commands up to this size are accepted even if other clients have used up the budget. */
  readonly exemptBytes?: number;
}

/** The number of a command's arguments, including its name, and their total size. */
export interface CommandSize {
  readonly count: number;
  readonly bytes: number;
}

export type ReadCommand =
  | { readonly kind: 'command'; readonly words: readonly Buffer[] }
  /**
   * The command exceeded a limit. Its bytes were discarded, and parsing continues with the next
   * command.
   */
  | { readonly kind: 'tooLarge'; readonly what: string; readonly limit: number }
  /**
   * The input violated the protocol. The connection closes with this error, and further input is
   * ignored.
   */
  | { readonly kind: 'broken'; readonly why: string };

/** Thrown when the input is not valid RESP. */
class Broken extends Error {
  override readonly name = 'Broken';
}

/** The size limit of a length line or an inline command. */
const lineBytesMax = 64 * 1024;
/** Redis' own limit on the length that a client may declare for a bulk string. */
const announcedBytesMax = 512 * 1024 * 1024;
const announcedCountMax = 1024 * 1024;

const newline = 0x0a;
const carriageReturn = 0x0d;
const [asterisk, dollar, minus, zero, nine] = [0x2a, 0x24, 0x2d, 0x30, 0x39];
/** Up to this size, a byte loop copies faster than a native call into Node. */
const loopBytesMax = 48;
const digitsMax = 12;
const none: Buffer = Buffer.alloc(0);

export class CommandReader {
  private readonly limits: ReaderLimits;
  private bytes: Buffer = none;
  /** The offset of the first unparsed byte in `bytes`. */
  private at = 0;
  private words: Buffer[] = [];
  /** The number of arguments of the current command that have not arrived yet. */
  private missing = 0;
  /**
   * The declared length of the argument being received, or undefined if its length line has not
   * been read yet.
   */
  private length: number | undefined;
  /** The number of bytes of an oversized argument that remain to be skipped, including its CRLF. */
  private skipping = 0;
  private size = 0;
  /** The bytes that this parser has charged to the shared input budget. */
  private held = 0;
  private excess: Extract<ReadCommand, { kind: 'tooLarge' }> | undefined;
  private isBroken = false;

  constructor(limits: ReaderLimits) {
    this.limits = limits;
  }

  /** Consumes a chunk of input, and returns the commands that the chunk completes. */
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
    // The budget is checked again, because many clients may have declared large arguments while it
    // had capacity, and be sending them now.
    if (this.length !== undefined && this.refuseIfNoRoom(0)) {
      this.skipping = this.length + 2;
      this.length = undefined;
      this.skip();
      this.holdUnread();
    }
    // The buffer is released, so that an idle client does not keep its last chunk in memory.
    if (this.at >= this.bytes.length) {
      this.bytes = none;
      this.at = 0;
    }
    return found;
  }

  /** Returns whether part of a command has been received. */
  get isUnfinished(): boolean {
    return this.missing > 0 || this.bytes.length > 0;
  }

  /** Returns the size of the incomplete command, as far as the client has declared or sent it. */
  get unfinishedSize(): CommandSize {
    const { missing, words, size, held } = this;
    return { count: words.length + missing, bytes: Math.max(missing > 0 ? size : 0, held) };
  }

  /** Releases this parser's share of the input budget when the connection closes. */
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

  /**
   * Parses the next element. Returns `more` after a part of a command, and undefined if more input
   * is needed.
   */
  private next(): ReadCommand | 'more' | undefined {
    if (this.skipping > 0) return this.skip();
    if (this.length !== undefined) return this.argument(this.length);
    const start = this.at;
    const stop = this.endOfLine();
    if (stop === undefined) return undefined;
    return this.missing > 0 ? this.lengthLine(start, stop) : this.firstLine(start, stop);
  }

  /**
   * Consumes one line, and returns the offset of its line ending. Returns undefined if the line is
   * incomplete.
   */
  private endOfLine(): number | undefined {
    const { bytes, at } = this;
    if (at === bytes.length) return undefined;
    // Most lines hold a short number, so a loop finds their end faster than the native `indexOf`.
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

  /**
   * Rejects the current command if `extraBytes` do not fit into the shared input budget. Returns
   * whether the command was rejected.
   */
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
    // The argument is copied, because a view of a short key would keep the socket's whole chunk in
    // memory.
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

/**
 * Parses the decimal number between two offsets. Returns undefined if the bytes are not a number,
 * or have too many digits.
 */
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

/** Matches only ASCII whitespace, because all other bytes can be part of keys and values. */
const blanks = /^[ \t-\r]+/;

/**
 * Splits an inline command into arguments as redis-cli does. Double quotes allow escape sequences,
 * and single quotes do not.
 */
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
