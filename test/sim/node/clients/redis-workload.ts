/**
 * The Redis commands of a simulated client: strings, collections, transactions and blocking pops. Every write to a
 * string or collection adds one and returns the new total, so the history of each key is checked as a counter.
 */
import { KvError } from '../../../../src/runtime/errors.js';
import { parse, type RedisValue } from '../../../support/redis-client.js';
import type { SimRandom } from '../../random.js';
import type { ClientCalls } from './client-calls.js';
import { HistoryBroken, type ClientRecord } from '../record.js';
import type { NodeWorld } from '../sim-node.js';

export interface CommandBounds {
  readonly withinMs: number;
  /** True at the end of a run, when all faults are healed: a failure then fails the run. */
  readonly mustWork?: boolean;
}

interface Counter {
  readonly name: string;
  /** Several commands form a transaction, as between MULTI and EXEC. The last reply is the total. */
  readonly add: readonly string[];
  readonly read: string;
}

const counters: readonly Counter[] = [
  {
    name: 'red',
    add: ['DELIFEQ key x', 'DELEX key IFEQ x', 'MSETEX 1 key 0 NX', 'INCR key'],
    read: 'GETRANGE key 0 -1',
  },
  { name: 'hash', add: ['HSET key element 1', 'HLEN key'], read: 'HLEN key' },
  {
    // Each write leaves a short-lived field, whose expiry races with later writes and reads.
    name: 'fields',
    add: [
      'HSETEX key PX 300 FIELDS 2 element 1 extra 1',
      'HGETEX key PX 900 FIELDS 1 total',
      'HPERSIST key FIELDS 1 total',
      'HPEXPIRE key 200 LT FIELDS 1 element',
      'HGETDEL key FIELDS 1 extra',
      'HINCRBY key total 1',
    ],
    read: 'HGET key total',
  },
  { name: 'queue', add: ['RPUSH key element'], read: 'LLEN key' },
  { name: 'set', add: ['SADD key element', 'SCARD key'], read: 'SCARD key' },
  { name: 'zset', add: ['ZADD key 1 element', 'ZCOUNT key 0 1'], read: 'ZCARD key' },
  {
    name: 'stream',
    add: [
      'XADD key ACKED MINID 1 * field element',
      'XDELEX key IDS 1 0-1',
      'XACKDEL key g IDS 1 0-1',
      'XLEN key',
    ],
    read: 'XLEN key',
  },
];

/** With three elements of this size a collection changes to a record for each element. */
const elementBytes = 700;
const blockMsMax = 1500;

type Result =
  { readonly outcome: 'ok'; readonly reply: RedisValue } | { readonly outcome: 'fail' | 'unknown' };

export class RedisWorkload {
  private readonly world: NodeWorld;
  private readonly place: number;
  private readonly record: ClientRecord;
  private readonly calls: ClientCalls;
  private readonly random: SimRandom;
  private written = 0;
  private successfulAdds = 0;

  constructor(
    world: NodeWorld,
    place: number,
    record: ClientRecord,
    calls: ClientCalls,
    random: SimRandom,
  ) {
    this.world = world;
    this.place = place;
    this.record = record;
    this.calls = calls;
    this.random = random;
  }

  /** Sends one random command or transaction for a key with this hash tag. */
  operate(tag: string, bounds: CommandBounds): Promise<void> {
    const { random } = this;
    const counter = counters[random.integer(0, counters.length + 1)];
    if (counter === undefined)
      return random.chance(0.5)
        ? this.push(`{${tag}}jobs`, bounds)
        : this.pop(`{${tag}}jobs`, bounds);
    return random.chance(0.4) ? this.read(tag, counter, bounds) : this.add(tag, counter, bounds);
  }

  /** Reads every key of the tag a last time, and checks its job queue. */
  async conclude(tag: string, bounds: CommandBounds): Promise<void> {
    for (const counter of counters) {
      // Leaders are still balanced after healing, and a transfer that takes a second election leaves
      // an unknown outcome. That write stays in the history, and a new one must succeed.
      const untilMs = this.world.timeline.now + bounds.withinMs;
      for (const before = this.successfulAdds; this.successfulAdds === before;) {
        if (this.world.timeline.now >= untilMs)
          throw new Error(`no write to {${tag}}${counter.name} succeeded after healing`);
        await this.add(tag, counter, bounds);
      }
      await this.read(tag, counter, bounds);
    }
    const key = `{${tag}}jobs`;
    const result = await this.send(key, ['LRANGE key 0 -1'], { ...bounds, isRead: true });
    const remaining = result.outcome === 'ok' && Array.isArray(result.reply) ? result.reply : [];
    this.record.ledger(key).check(key, remaining.map(String));
  }

  private async add(tag: string, { name, add }: Counter, bounds: CommandBounds): Promise<void> {
    const operation = this.record.begin(this.place, `{${tag}}${name}`, 'increment');
    const element = this.uniqueName().padEnd(elementBytes, '.');
    const commands = add.map((command) => command.replace('element', element));
    const result = await this.send(operation.key, commands, bounds);
    this.record.end(operation, result.outcome);
    if (result.outcome !== 'ok') return;
    this.successfulAdds++;
    operation.value = String(result.reply);
    if (commands.length > 1) this.world.coverage.count('Redis transaction ok');
  }

  private async read(tag: string, { name, read }: Counter, bounds: CommandBounds): Promise<void> {
    const operation = this.record.begin(this.place, `{${tag}}${name}`, 'read');
    const result = await this.send(operation.key, [read], { ...bounds, isRead: true });
    this.record.end(operation, result.outcome);
    // An absent key reads as an empty string or a length of 0.
    if (result.outcome === 'ok' && Number(result.reply) !== 0)
      operation.value = String(result.reply);
  }

  private async push(key: string, bounds: CommandBounds): Promise<void> {
    const job = this.uniqueName();
    const { outcome } = await this.send(key, [`RPUSH key ${job}`], bounds);
    this.record.ledger(key).pushes.set(job, outcome);
  }

  private async pop(key: string, bounds: CommandBounds): Promise<void> {
    const waitMs = this.random.integer(1, blockMsMax);
    const result = await this.send(key, ['BLPOP key 0'], { ...bounds, waitMs });
    const ledger = this.record.ledger(key);
    if (result.outcome === 'unknown') ledger.unknownPops++;
    if (result.outcome !== 'ok') return;
    const { reply } = result;
    if (Array.isArray(reply)) ledger.delivered.push(String(reply[1]));
    this.world.coverage.count(reply === null ? 'blocking pop timed out' : 'blocking pop ok');
  }

  private uniqueName(): string {
    return `${this.place}-${this.written++}`;
  }

  /**
   * Sends commands, in which the argument `key` stands for the key. Like a Redis client, it never
   * retries a write that may have been applied.
   */
  private async send(
    key: string,
    commands: readonly string[],
    options: CommandBounds & { readonly isRead?: boolean; readonly waitMs?: number },
  ): Promise<Result> {
    const { withinMs, mustWork = false, isRead = false, waitMs = 0 } = options;
    const { coverage, timeline } = this.world;
    const argvs = commands.map((command) => command.replace('key', key).split(' '));
    const untilMs = timeline.now + withinMs;
    for (;;) {
      try {
        const replies = await this.calls.command(
          argvs,
          Buffer.from(key),
          untilMs - timeline.now,
          waitMs,
        );
        if (replies.length !== commands.length || replies.some((reply) => reply.startsWith('-')))
          throw new HistoryBroken(`${key}: ${replies.join(' ')}`);
        coverage.count('command ok');
        return { outcome: 'ok', reply: parse(replies.at(-1) ?? '', 0)?.value ?? null };
      } catch (error) {
        if (!(error instanceof KvError)) throw error;
        const isUnknown = error.outcome === 'unknown' && !isRead;
        if (!mustWork || isUnknown) {
          coverage.count(isUnknown ? 'command unknown' : 'command failed');
          return { outcome: isUnknown ? 'unknown' : 'fail' };
        }
        // The node has already waited for a leader. Only after healing is the command retried until
        // one is found.
        if (timeline.now >= untilMs) throw error;
        await this.calls.pause(50);
      }
    }
  }
}
