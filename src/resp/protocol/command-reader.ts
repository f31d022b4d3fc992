/**
 * An incremental RESP parser for the commands of one client. The parser accepts arrays of bulk
 * strings, and inline commands as typed into telnet. Input chunks may be split at any byte.
 *
 * An argument over the size limit is skipped instead of buffered, so the client gets an error and
 * keeps its connection.
 */
import { noBytes } from '../../runtime/bytes.js';

export interface ReaderLimits {
  /** The size limit of one argument. */
  readonly argumentBytesMax: number;
  /** The size limit of all arguments of one command together. */
  readonly commandBytesMax: number;
  readonly argumentsMax: number;
}

/** The number of a command's arguments, including its name, and their total size. */
export interface CommandSize {
  readonly count: number;
  readonly bytes: number;
}

export type ParsedCommand =
  | { readonly kind: 'command'; readonly argv: readonly Buffer[] }
  /**
   * The command exceeded a limit. Its bytes were discarded, and parsing continues with the next
   * command.
   */
  | { readonly kind: 'tooLarge'; readonly limit: keyof ReaderLimits }
  /**
   * The input violated the protocol. The connection closes with this error, and further input is
   * ignored.
   */
  | { readonly kind: 'broken'; readonly reason: string };

/** Thrown when the input is not valid RESP. */
class ProtocolError extends Error {
  override readonly name = 'Broken';
}

/** The size limit of a length line or an inline command. */
const lineBytesMax = 64 * 1024;
/** Redis' own limit on the length that a client may declare for a bulk string. */
const declaredBytesMax = 512 * 1024 * 1024;
const declaredArgumentCountMax = 1024 * 1024;

const newline = 0x0a;
const carriageReturn = 0x0d;
const asterisk = 0x2a;
const dollar = 0x24;
const minus = 0x2d;
const zero = 0x30;
const nine = 0x39;
/** Up to this size, a byte loop copies faster than a native call into Node. */
const loopCopyBytesMax = 48;
const lengthDigitsMax = 12;

/** The memory of an argument's Buffer object. */
const argumentOverheadBytes = 100;

/** Estimates the memory of a parsed command. */
export function measureArgv(argv: readonly Buffer[]): number {
  let bytes = 0;
  for (const { length } of argv) bytes += argumentOverheadBytes + length;
  return bytes;
}

const limitTexts: Readonly<Record<keyof ReaderLimits, readonly [what: string, option: string]>> = {
  argumentBytesMax: ['length of an argument in bytes', '--value-bytes-max'],
  commandBytesMax: ['size of a command in bytes', '--request-bytes-max'],
  argumentsMax: ['number of arguments', '--batch-length-max'],
};

export function formatLimitError(limit: keyof ReaderLimits, limits: ReaderLimits): string {
  const [what, option] = limitTexts[limit];
  return `ERR ${what} is over the limit of ${limits[limit]} (${option})`;
}

export class CommandReader {
  private readonly limits: ReaderLimits;
  private buffer: Buffer = noBytes;
  /** The offset of the first unparsed byte in `buffer`. */
  private offset = 0;
  private argv: Buffer[] = [];
  /** The number of arguments of the current command that have not arrived yet. */
  private remainingArgCount = 0;
  /**
   * The declared length of the argument being received, or undefined if its length line has not
   * been read yet.
   */
  private currentArgumentBytes: number | undefined;
  /** The bytes that remain to be skipped: an oversized argument, or the CRLF after an argument. */
  private bytesToSkip = 0;
  private declaredCommandBytes = 0;
  /** The memory of `argv`. */
  private argvBytes = 0;
  /** The first `collectedBytes` bytes of this buffer are the start of an argument that spans chunks. */
  private collected: Buffer = noBytes;
  private collectedBytes = 0;
  private limitError: Extract<ParsedCommand, { kind: 'tooLarge' }> | undefined;
  private hasFailed = false;

  constructor(limits: ReaderLimits) {
    this.limits = limits;
  }

  /** Consumes a chunk of input, and returns the commands that the chunk completes. */
  push(chunk: Buffer): ParsedCommand[] {
    const found: ParsedCommand[] = [];
    if (this.hasFailed) return found;
    const hasRest = this.offset < this.buffer.length;
    this.buffer = hasRest ? Buffer.concat([this.buffer.subarray(this.offset), chunk]) : chunk;
    this.offset = 0;
    try {
      for (let command = this.parseNext(); command !== undefined; command = this.parseNext())
        if (command !== 'more') found.push(command);
    } catch (cause) {
      if (!(cause instanceof ProtocolError)) throw cause;
      this.hasFailed = true;
      this.offset = this.buffer.length;
      found.push({ kind: 'broken', reason: cause.message });
    }
    // The buffer is released, so that an idle client does not keep its last chunk in memory.
    if (this.offset >= this.buffer.length) {
      this.buffer = noBytes;
      this.offset = 0;
    }
    return found;
  }

  /** Returns whether part of a command has been received. */
  get hasPartialCommand(): boolean {
    return this.remainingArgCount > 0 || this.buffer.length > 0;
  }

  /** Returns the size of the incomplete command, as far as the client has declared or sent it. */
  get partialCommandSize(): CommandSize {
    const { remainingArgCount, argv, declaredCommandBytes, buffer, offset } = this;
    return {
      count: argv.length + remainingArgCount,
      bytes: (remainingArgCount > 0 ? declaredCommandBytes : 0) + buffer.length - offset,
    };
  }

  /** Returns the memory of the incomplete command. */
  get bufferedBytes(): number {
    return this.argvBytes + this.collected.length + this.buffer.length - this.offset;
  }

  /** Returns how much of the current argument has yet to arrive. */
  get missingArgumentBytes(): number {
    return (this.currentArgumentBytes ?? this.bytesToSkip) - this.collectedBytes;
  }

  /**
   * Parses the next element. Returns `more` after a part of a command, and undefined if more input
   * is needed.
   */
  private parseNext(): ParsedCommand | 'more' | undefined {
    if (this.bytesToSkip > 0) return this.skipBytes();
    if (this.currentArgumentBytes !== undefined)
      return this.readArgument(this.currentArgumentBytes);
    const start = this.offset;
    const stop = this.readLine();
    if (stop === undefined) return undefined;
    return this.remainingArgCount > 0
      ? this.parseLengthLine(start, stop)
      : this.parseFirstLine(start, stop);
  }

  /**
   * Consumes one line, and returns the offset of its line ending. Returns undefined if the line is
   * incomplete.
   */
  private readLine(): number | undefined {
    const { buffer, offset } = this;
    if (offset === buffer.length) return undefined;
    // Most lines hold a short number, so a loop finds their end faster than the native `indexOf`.
    const loopEnd = Math.min(offset + lengthDigitsMax, buffer.length - 1);
    let end = offset;
    while (end < loopEnd && buffer[end] !== newline) end++;
    if (buffer[end] !== newline) end = buffer.indexOf(newline, end);
    if (end < 0) {
      if (buffer.length - offset > lineBytesMax)
        throw new ProtocolError(
          this.remainingArgCount > 0 ? 'too big bulk count string' : 'too big inline request',
        );
      return undefined;
    }
    this.offset = end + 1;
    return end > offset && buffer[end - 1] === carriageReturn ? end - 1 : end;
  }

  private parseFirstLine(start: number, stop: number): ParsedCommand | 'more' {
    if (this.buffer[start] !== asterisk) {
      const argv = splitInlineCommand(this.buffer.toString('latin1', start, stop));
      return argv.length === 0 ? 'more' : { kind: 'command', argv };
    }
    const count = parseDecimal(this.buffer, start + 1, stop);
    if (count === undefined || count > declaredArgumentCountMax)
      throw new ProtocolError('invalid multibulk length');
    if (count <= 0) return 'more';
    this.remainingArgCount = count;
    this.declaredCommandBytes = 0;
    if (count > this.limits.argumentsMax) this.recordLimitError('argumentsMax');
    return 'more';
  }

  private parseLengthLine(start: number, stop: number): 'more' {
    if (start === stop || this.buffer[start] !== dollar)
      throw new ProtocolError(
        `expected '$', got '${this.buffer.toString('latin1', start, Math.min(stop, start + 1))}'`,
      );
    const length = parseDecimal(this.buffer, start + 1, stop);
    if (length === undefined || length < 0 || length > declaredBytesMax)
      throw new ProtocolError('invalid bulk length');
    const { argumentBytesMax, commandBytesMax } = this.limits;
    this.declaredCommandBytes += length;
    if (length > argumentBytesMax && !this.isRestorePayloadNext)
      this.recordLimitError('argumentBytesMax');
    else if (this.declaredCommandBytes > commandBytesMax) this.recordLimitError('commandBytesMax');
    if (this.limitError === undefined) this.currentArgumentBytes = length;
    else this.bytesToSkip = length + 2;
    return 'more';
  }

  /** The payload of RESTORE is longer than the value that it holds, so only the size limit of a whole command applies to it. */
  private get isRestorePayloadNext(): boolean {
    return (
      this.argv.length === 3 && this.argv[0]?.toString('latin1', 0, 8).toLowerCase() === 'restore'
    );
  }

  private recordLimitError(limit: keyof ReaderLimits): void {
    this.argv = [];
    this.argvBytes = 0;
    this.limitError ??= { kind: 'tooLarge', limit };
  }

  private readArgument(length: number): ParsedCommand | 'more' | undefined {
    const { buffer, offset } = this;
    if (this.collectedBytes > 0 || buffer.length - offset < length + 2)
      return this.collectArgument(length);
    // The argument is copied, because a view of a short key would keep the socket's whole chunk in
    // memory.
    const arg = Buffer.allocUnsafe(length);
    if (length > loopCopyBytesMax) arg.set(buffer.subarray(offset, offset + length));
    else for (let n = 0; n < length; n++) arg[n] = buffer[offset + n] ?? 0;
    this.addArgument(arg);
    this.offset += length + 2;
    return this.finishArgument();
  }

  /**
   * Consumes a part of an argument that spans chunks. Its buffer grows geometrically, so the copying
   * takes linear time, and a length that is only declared takes no memory.
   */
  private collectArgument(length: number): 'more' | undefined {
    const { buffer, offset, collected, collectedBytes } = this;
    const count = Math.min(length - collectedBytes, buffer.length - offset);
    if (collectedBytes + count > collected.length) {
      this.collected = Buffer.allocUnsafe(Math.min(length, 2 * (collectedBytes + count)));
      collected.copy(this.collected, 0, 0, collectedBytes);
    }
    buffer.copy(this.collected, collectedBytes, offset, offset + count);
    this.offset += count;
    this.collectedBytes += count;
    if (this.collectedBytes < length) return undefined;
    this.addArgument(this.collected);
    this.collected = noBytes;
    this.collectedBytes = 0;
    this.bytesToSkip = 2;
    return 'more';
  }

  private addArgument(arg: Buffer): void {
    this.argv.push(arg);
    this.argvBytes += argumentOverheadBytes + arg.length;
    this.currentArgumentBytes = undefined;
  }

  private skipBytes(): ParsedCommand | 'more' | undefined {
    const skipped = Math.min(this.bytesToSkip, this.buffer.length - this.offset);
    if (skipped === 0) return undefined;
    this.bytesToSkip -= skipped;
    this.offset += skipped;
    return this.bytesToSkip > 0 ? undefined : this.finishArgument();
  }

  private finishArgument(): ParsedCommand | 'more' {
    this.remainingArgCount--;
    if (this.remainingArgCount > 0) return 'more';
    const { argv, limitError } = this;
    this.argv = [];
    this.argvBytes = 0;
    this.limitError = undefined;
    return limitError ?? { kind: 'command', argv };
  }
}

/**
 * Parses the decimal number between two offsets. Returns undefined if the bytes are not a number,
 * or have too many digits.
 */
function parseDecimal(bytes: Buffer, start: number, stop: number): number | undefined {
  const isNegative = bytes[start] === minus;
  const first = isNegative ? start + 1 : start;
  if (stop <= first || stop - first > lengthDigitsMax) return undefined;
  let count = 0;
  for (let offset = first; offset < stop; offset++) {
    const digit = bytes[offset] ?? 0;
    if (digit < zero || digit > nine) return undefined;
    count = 10 * count + digit - zero;
  }
  return isNegative ? -count : count;
}

const escapeSequences: Readonly<Record<string, string>> = {
  n: '\n',
  r: '\r',
  t: '\t',
  b: '\b',
  a: '\x07',
};

/** Matches only ASCII whitespace, because all other bytes can be part of keys and values. */
const leadingWhitespace = /^[ \t-\r]+/;

/**
 * Splits an inline command into arguments as redis-cli does. Double quotes allow escape sequences,
 * and single quotes do not.
 */
function splitInlineCommand(line: string): Buffer[] {
  const argv: Buffer[] = [];
  let rest = line.replace(leadingWhitespace, '');
  while (rest !== '') {
    const quoted =
      /^"((?:[^"\\]|\\.)*)"(?=[ \t-\r]|$)|^'((?:[^'\\]|\\.)*)'(?=[ \t-\r]|$)|^([^ \t-\r"']+)/.exec(
        rest,
      );
    if (quoted === null) throw new ProtocolError('unbalanced quotes in request');
    const [all, double, single, plain] = quoted;
    const text =
      double === undefined
        ? (single?.replaceAll("\\'", "'") ?? plain ?? '')
        : unescapeQuoted(double);
    argv.push(Buffer.from(text, 'latin1'));
    rest = rest.slice(all.length).replace(leadingWhitespace, '');
  }
  return argv;
}

function unescapeQuoted(text: string): string {
  return text.replace(/\\(?:x([0-9a-fA-F]{2})|(.))/g, (_, hex?: string, letter = '') =>
    hex === undefined
      ? (escapeSequences[letter as string] ?? String(letter))
      : String.fromCharCode(parseInt(hex, 16)),
  );
}
