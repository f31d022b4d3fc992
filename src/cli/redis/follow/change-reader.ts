/** Parses the commands of a replication stream, and finds the keys that each has changed. */
import { KiB, noBytes } from '../../../runtime/bytes.js';
import { ByteInput } from '../../../rdb/byte-input.js';
import { KeyRejected, type RedisConnection } from '../connection.js';
import { describeFlush, HistoryLost } from './followed-server.js';
import type { ReplicaLink } from './replica-link.js';

/** One command of the stream. */
export interface Change {
  /** The command's name, in lower case. */
  readonly name: string;
  readonly args: readonly Buffer[];
  /** True if arguments were too large to keep, and were replaced with empty ones. */
  readonly isAbridged: boolean;
  readonly keys: readonly { readonly database: number; readonly key: Buffer }[];
  /** The replication offset at which the command ends. */
  readonly offset: number;
}

/**
 * Larger arguments are discarded instead of replayed, because by default Quorate accepts no larger
 * element.
 */
const argumentBytesMax = 4096 * KiB;

/**
 * These commands change no key. FUNCTION can be ignored, because the final report counts the source's
 * functions.
 */
const keylessCommands = /^(ping|multi|exec|replconf|select|s?publish|script|function)$/;
/** These commands change the key that they name first, and only read their other keys. */
const storingCommands = /^(.*store|pfmerge)$/;

type KeyPositions = readonly [first: number, last: number, step: number];

export class ChangeReader {
  private readonly input: ByteInput;
  private readonly link: ReplicaLink;
  private readonly source: RedisConnection;
  private readonly startOffset: number;
  private readonly isSelected: (database: number) => boolean;
  /**
   * Caches the positions of each command's keys. `first` is 0 if they depend on the command's
   * arguments.
   */
  private readonly keyPositions = new Map<string, KeyPositions>([
    ['xgroup', [2, 2, 1]],
    ['bitop', [2, 2, 1]],
  ]);
  private database: number;

  constructor(
    link: ReplicaLink,
    source: RedisConnection,
    start: { readonly offset: number; readonly database: number },
    isSelected: (database: number) => boolean,
  ) {
    this.input = new ByteInput(link.stream);
    this.link = link;
    this.source = source;
    this.startOffset = start.offset;
    this.database = start.database;
    this.isSelected = isSelected;
  }

  get offset(): number {
    return this.startOffset + this.input.position;
  }

  /** Reads the next command. Rejects with HistoryLost if it may have changed keys that it does not name. */
  async read(): Promise<Change> {
    const argv: Buffer[] = [];
    let isAbridged = false;
    for (let left = await this.readLength('*'); left > 0; left--) {
      const length = await this.readLength('$');
      if (length <= argumentBytesMax)
        argv.push((await this.input.readBytes(length + 2)).subarray(0, -2));
      else {
        await this.input.skip(length + 2);
        argv.push(noBytes);
        isAbridged = true;
      }
    }
    const name = String(argv[0]).toLowerCase();
    if (name === 'select') this.database = Number(argv[1]);
    const keys = keylessCommands.test(name) ? [] : await this.findChangedKeys(name, argv);
    return { name, args: argv.slice(1), isAbridged, keys, offset: this.offset };
  }

  private async readLength(marker: string): Promise<number> {
    const line = await this.input.readLine();
    const length = Number(line.slice(1));
    if (line.startsWith(marker) && Number.isSafeInteger(length) && length >= 0) return length;
    throw new HistoryLost(this.link.name, 'has sent a replication stream that is not RESP');
  }

  private async findChangedKeys(name: string, argv: readonly Buffer[]): Promise<Change['keys']> {
    const { database, isSelected, link } = this;
    const [, key = noBytes, second = noBytes] = argv;
    if (name === 'move') return [database, Number(second)].map((each) => ({ database: each, key }));
    if (name === 'copy') {
      const option = argv.findLastIndex((word, at) => at > 2 && /^db$/i.test(String(word)));
      return [{ database: option < 0 ? database : Number(argv[option + 1]), key: second }];
    }
    if (name === 'flushdb' && !isSelected(database)) return [];
    if (name === 'swapdb' && !isSelected(Number(key)) && !isSelected(Number(second))) return [];
    if (/^(flush(all|db)|swapdb)$/.test(name))
      throw new HistoryLost(link.name, describeFlush(name));
    if (name.startsWith('eval'))
      throw new HistoryLost(
        link.name,
        'replicates whole scripts (set lua-replicate-commands to yes)',
      );
    const keys = storingCommands.test(name) ? [key] : await this.findKeys(name, argv);
    if (keys.length > 0) return keys.map((each) => ({ database, key: each }));
    throw new HistoryLost(
      link.name,
      `has executed ${name.toUpperCase()}, which cannot be followed`,
    );
  }

  /**
   * Returns a command's keys. It asks the source for their positions, because Quorate may not know the
   * command.
   */
  private async findKeys(name: string, argv: readonly Buffer[]): Promise<readonly Buffer[]> {
    const positions = this.keyPositions.get(name) ?? (await this.readKeyPositions(name));
    const [first, last, step] = positions;
    if (first > 0)
      return argv
        .slice(first, last === -1 ? undefined : last + 1)
        .filter((_, at) => at % step === 0);
    try {
      return (await this.source.executeArgv(['COMMAND', 'GETKEYS', ...argv])) as readonly Buffer[];
    } catch (error) {
      // Redis replies with an error if a command has no keys.
      if (error instanceof KeyRejected) return [];
      throw error;
    }
  }

  private async readKeyPositions(name: string): Promise<KeyPositions> {
    type Info = readonly [name: Buffer, arity: number, flags: readonly Buffer[], ...KeyPositions];
    const [info] = (await this.source.execute('COMMAND', 'INFO', name)) as readonly [Info | null];
    const [, , flags = [], first = 0, last = 0, step = 0] = info ?? [];
    const positions = [flags.map(String).includes('movablekeys') ? 0 : first, last, step] as const;
    this.keyPositions.set(name, positions);
    return positions;
  }
}
