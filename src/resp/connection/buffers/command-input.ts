/**
 * The input of one connection that has been received, but whose commands have not started.
 *
 * Input is parsed on demand, because a parsed command takes up to a hundred times the memory of its
 * bytes. Input that arrives while commands wait goes to a backlog, as in Redis' query buffer.
 */
import { KiB, noBytes } from '../../../runtime/bytes.js';
import {
  CommandReader,
  measureArgv,
  type ParsedCommand,
  type ReaderLimits,
} from '../../protocol/command-reader.js';

const parseStepBytes = 2 * KiB;
const backlogBlockBytes = 64 * KiB;

/**
 * Once an incomplete command has more arguments than this, further input is queued and parsed over
 * several ticks. One event-loop turn reads up to 2 MiB from a socket, and would otherwise parse 250,000
 * arguments.
 */
const directArgumentsMax = 4096;

const measureCommand = (parsed: ParsedCommand | undefined): number =>
  parsed?.kind === 'command' ? measureArgv(parsed.argv) : 0;

export class CommandInput {
  readonly reader: CommandReader;
  private commands: ParsedCommand[] = [];
  private commandBytes = 0;
  /** The rest of the current chunk. It is empty whenever `commands` is. */
  private unparsed = noBytes;
  /** Chunks are copied into blocks, because each small chunk retains a slab of Node's buffer pool. */
  private backlog: { readonly bytes: Buffer; length: number }[] = [];

  constructor(limits: ReaderLimits) {
    this.reader = new CommandReader(limits);
  }

  get bytes(): number {
    const backlogBytes = this.backlog.length * backlogBlockBytes;
    return this.reader.bufferedBytes + this.commandBytes + this.unparsed.length + backlogBytes;
  }

  /** Returns whether `take` has a command to return. */
  get hasCommand(): boolean {
    return this.commands.length > 0;
  }

  /** Returns whether the next command is all that the client has sent. */
  get hasOneCommand(): boolean {
    return this.commands.length === 1 && this.unparsed.length === 0 && this.backlog.length === 0;
  }

  get nextCommandBytes(): number {
    return measureCommand(this.commands[0]);
  }

  /** Returns whether nothing is left but, at most, an incomplete command. */
  get isExhausted(): boolean {
    return this.commands.length === 0 && this.backlog.length === 0;
  }

  receive(chunk: Buffer): void {
    if (this.isExhausted && this.reader.partialCommandSize.count <= directArgumentsMax)
      this.parse(chunk);
    else this.addToBacklog(chunk);
  }

  take(): ParsedCommand | undefined {
    const parsed = this.commands.shift();
    this.commandBytes -= measureCommand(parsed);
    this.parse(this.unparsed);
    return parsed;
  }

  /** Continues with the next block of the backlog, unless commands are left from the previous one. */
  advance(): void {
    const block = this.hasCommand ? undefined : this.backlog.shift();
    if (block !== undefined) this.parse(block.bytes.subarray(0, block.length));
  }

  clear(): void {
    this.commands = [];
    this.commandBytes = 0;
    this.unparsed = noBytes;
    this.backlog = [];
  }

  private parse(chunk: Buffer): void {
    let rest = chunk;
    while (this.commands.length === 0 && rest.length > 0) {
      const step = parseStepBytes + this.reader.missingArgumentBytes;
      const isLast = rest.length <= step;
      this.commands = this.reader.push(isLast ? rest : rest.subarray(0, step));
      for (const parsed of this.commands) this.commandBytes += measureCommand(parsed);
      rest = isLast ? noBytes : rest.subarray(step);
    }
    this.unparsed = rest;
  }

  private addToBacklog(chunk: Buffer): void {
    for (let offset = 0; offset < chunk.length;) {
      let block = this.backlog.at(-1);
      if (block === undefined || block.length === backlogBlockBytes) {
        block = { bytes: Buffer.allocUnsafeSlow(backlogBlockBytes), length: 0 };
        this.backlog.push(block);
      }
      const copied = chunk.copy(block.bytes, block.length, offset);
      block.length += copied;
      offset += copied;
    }
  }
}
