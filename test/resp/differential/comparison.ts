/** Runs a case on Quorate and on Redis, and compares their replies and their final contents. */
import { isWrite, type Argv, type Case, type Step } from './cases.js';
import type { ConnectionRing } from './connection-ring.js';
import type { Reply } from './connection.js';
import { createCheck, missingReply } from './oracle.js';
import { sendAlongPath } from './paths.js';
import { mainKey } from './words.js';

export interface Difference {
  /** Where the difference showed: the step's path, `setup` or `final contents`. */
  readonly place: string;
  readonly argv: Argv;
  readonly actual: string;
  readonly expected: string;
}

/** These commands read all of a value: its size, and its elements in each order that it has. */
const readsByType: Readonly<Record<string, readonly string[]>> = {
  string: ['STRLEN %', 'GET %'],
  hyperloglog: ['PFCOUNT %'],
  hash: ['HLEN %', 'HGETALL %'],
  list: ['LLEN %', 'LRANGE % 0 -1', 'LINDEX % -1', 'SORT_RO % BY nosort DESC'],
  set: ['SCARD %', 'SMEMBERS %'],
  zset: [
    'ZCARD %',
    'ZRANGE % 0 -1 WITHSCORES',
    'ZREVRANGEBYSCORE % +inf -inf',
    'ZCOUNT % -inf +inf',
  ],
  stream: ['XLEN %', 'XRANGE % - +', 'XREVRANGE % + -', 'XINFO STREAM % FULL COUNT 0'],
};

/** A scan that needs more pages than this does not advance. */
const scanPagesMax = 1000;

const listTexts = (reply = missingReply): string[] => reply.items.map(({ text }) => text ?? '');

export class Comparison {
  /** The number of commands whose replies have been compared. */
  commandCount = 0;
  private readonly quorate: ConnectionRing;
  private readonly redis: ConnectionRing;
  private differences: Difference[] = [];

  constructor(quorate: ConnectionRing, redis: ConnectionRing) {
    this.quorate = quorate;
    this.redis = redis;
  }

  /** Expects empty servers, and leaves them empty. */
  async run({ shape, version, setup, steps }: Case): Promise<readonly Difference[]> {
    this.differences = [];
    this.quorate.rewind();
    await this.sendToAll(['HELLO', String(version)]);
    await this.compare('setup', setup);
    for (const step of steps)
      if (!this.hasDiverged) await this.compare(step.path, step.operations.flat(), step);
    // MOVE and COPY also write to database 1.
    for (const database of ['1', '0']) {
      await this.sendToAll(['SELECT', database]);
      if (!this.hasDiverged) await this.compareContents(shape.kind === 'hyperloglog');
      for (const ring of [this.quorate, this.redis]) {
        const keys = listTexts((await ring.send([['KEYS', '*']]))[0]);
        if (keys.length > 0) await ring.send([['DEL', ...keys]]);
      }
    }
    return this.differences;
  }

  /** After a wrong read, the case goes on. After a wrong write, all else would differ too. */
  private get hasDiverged(): boolean {
    return this.differences.some(({ argv }) => isWrite(argv));
  }

  private async sendToAll(argv: Argv): Promise<void> {
    await Promise.all([this.quorate.sendToAll(argv), this.redis.sendToAll(argv)]);
  }

  /** Returns Quorate's replies. */
  private async compare(
    place: string,
    commands: readonly Argv[],
    step: Omit<Step, 'operations'> = { path: 'pipeline', declaresKeys: false },
  ): Promise<readonly Reply[]> {
    const [ourCommands, theirCommands] = await this.insertPayloads(commands);
    const ours = await sendAlongPath(this.quorate, step, ourCommands);
    const checks = theirCommands.map((argv, at) => createCheck(argv, ours[at] ?? missingReply));
    const references = checks.flatMap((check) => check.commands);
    const theirs = [...(await sendAlongPath(this.redis, step, references))];
    for (const [at, check] of checks.entries()) {
      const [actual, expected] = check.compare(theirs.splice(0, check.commands.length));
      if (actual !== expected && !this.hasDiverged)
        this.differences.push({ place, argv: commands[at] ?? [], actual, expected });
    }
    this.commandCount += commands.length;
    return ours;
  }

  /** Gives RESTORE a dump of the main key. Quorate reads both formats, and Redis only its own. */
  private async insertPayloads(
    commands: readonly Argv[],
  ): Promise<[readonly Argv[], readonly Argv[]]> {
    if (!commands.some(([name]) => name === 'RESTORE')) return [commands, commands];
    const [ours] = await this.quorate.send([['DUMP', mainKey]]);
    const [theirs] = await this.redis.send([['DUMP', mainKey]]);
    // The placeholders are then sent as they are, so both servers refuse the command.
    if (await this.isRefusedByRedis(theirs?.text ?? '')) return [commands, commands];
    const insert = (own: Reply | undefined): Argv[] => {
      const payloads = new Map([
        ['<own-dump>', own?.text],
        ['<redis-dump>', theirs?.text],
      ]);
      return commands.map((argv) => argv.map((word) => payloads.get(word) ?? word));
    };
    return [insert(ours), insert(theirs)];
  }

  /** Redis 8.8 refuses its own dump of a stream if trimming has left a node with only deleted entries. */
  private async isRefusedByRedis(dump: string): Promise<boolean> {
    const [reply] = await this.redis.send([
      ['RESTORE', 'probe', '0', dump],
      ['DEL', 'probe'],
    ]);
    return reply?.text === 'ERR Bad data format';
  }

  /** The bytes of a HyperLogLog include a cache, so only its count is compared. */
  private async compareContents(hasHyperLogLogs: boolean): Promise<void> {
    const place = 'final contents';
    const keys = listTexts((await this.compare(place, [['KEYS', '*']]))[0]).sort();
    const types = await this.redis.send(keys.map((key) => ['TYPE', key]));
    // Strings can be many, so they share one pipeline.
    const stringReads: Argv[] = [];
    for (const [at, key] of keys.entries()) {
      const type = types[at]?.text ?? '';
      const isHyperLogLog = hasHyperLogLogs && type === 'string' && !key.endsWith('counter');
      const reads = [
        'PEXPIRETIME %',
        ...(readsByType[isHyperLogLog ? 'hyperloglog' : type] ?? []),
      ].map((read) => read.replace('%', key).split(' '));
      if (type === 'string') stringReads.push(...reads);
      else await this.compare(place, reads);
      if (!['hash', 'set', 'zset'].includes(type)) continue;
      const names = await this.compareScan(place, `${type.charAt(0).toUpperCase()}SCAN`, key);
      if (type === 'hash' && names.length > 0)
        await this.compare(place, [['HPEXPIRETIME', key, 'FIELDS', `${names.length}`, ...names]]);
    }
    await this.compare(place, stringReads);
  }

  /** Compares all pages of a scan with one complete page of Redis, and returns the elements' names. */
  private async compareScan(place: string, name: string, key: string): Promise<string[]> {
    const items: Reply[] = [];
    let cursor = '0';
    for (let pages = 0; pages === 0 || (cursor !== '0' && pages < scanPagesMax); pages++) {
      const [page] = await this.quorate.send([[name, key, cursor, 'COUNT', '300']]);
      cursor = page?.items[0]?.text ?? '0';
      items.push(...(page?.items[1]?.items ?? []));
    }
    const toArray = (all: readonly Reply[]): Reply => ({ type: '*', text: '', items: all });
    const argv = [name, key, '0'];
    const check = createCheck(argv, toArray([{ type: '$', text: '0', items: [] }, toArray(items)]));
    const [actual, expected] = check.compare(await this.redis.send(check.commands));
    if (actual !== expected) this.differences.push({ place, argv, actual, expected });
    return listTexts(toArray(items)).filter((_, at) => name === 'SSCAN' || at % 2 === 0);
  }
}
