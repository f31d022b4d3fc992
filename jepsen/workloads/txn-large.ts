/**
 * Adds large commits to the workload `txn`. Each writes one number to all 13,200 records of a group,
 * which takes several log entries on each shard, so the group must behave like one register. It also
 * appends to the lists of the small transactions, and so competes for their slots.
 */
import type { Random } from '../random.js';
import { sleep } from '../shell.js';
import type { RedisCommand } from './redis-sessions.js';
import { toRedisCommand, TxnWorkload } from './txn.js';
import { KeyPool, type Actor } from './workload.js';

/** A group has this many slots, each with one hash and many strings. */
const slotCount = 3;
const fields = Array.from({ length: 4000 }, (_, n) => `f${n}`);
const stringsPerSlot = 400;
/** Two writers make heavy rounds compete. Their pauses leave the small transactions most of the time. */
const writerCount = 2;
const pauseMsMax = 5000;

export const isLargeGroup = (key: string): boolean => key.startsWith('large');

export class LargeTxnWorkload extends TxnWorkload {
  /** This is true until a large commit has succeeded. */
  needsMoreTime = true;
  private readonly groups: KeyPool;
  private nextValue = 1;

  constructor(random: Random, activeKeyCount: number) {
    super(random, activeKeyCount);
    this.groups = new KeyPool('large', random, 1);
  }

  /** Migrations and pins choose among the last keys, which thus include the active group. */
  override get keys(): readonly string[] {
    const { used } = this.groups;
    return [...used.slice(0, -1), ...super.keys, ...used.slice(-1)];
  }

  override async step(actor: Actor): Promise<void> {
    const { client, random } = actor;
    if (client >= writerCount)
      return random.chance(0.02) ? this.readSample(actor) : super.step(actor);
    const group = this.groups.pickKey(random);
    await this.write(actor, group);
    await this.readBack(actor, group);
    await sleep(random.integer(0, pauseMsMax));
  }

  override async readBack(actor: Actor, key: string): Promise<boolean> {
    if (!isLargeGroup(key)) return super.readBack(actor, key);
    const commands = listHashes(key).flatMap((hash) => [
      ['HMGET', hash, ...fields] as const,
      ['MGET', ...listStrings(hash)] as const,
    ]);
    return this.read(actor, key, commands);
  }

  private async write(actor: Actor, group: string): Promise<void> {
    const value = this.nextValue++;
    const appends = this.drawSteps(actor.random, 0);
    // The first key is that of a random list, so that the coordinator varies.
    const commands = appends.map(toRedisCommand);
    for (const hash of listHashes(group)) {
      // Lua's `unpack` takes fewer than 8,000 words.
      for (const half of [fields.slice(0, fields.length / 2), fields.slice(fields.length / 2)])
        commands.push(['HSET', hash, ...half.flatMap((field) => [field, String(value)])]);
      // With a SET for each string, a script would fetch its undeclared keys one round trip at a time.
      const [first, ...others] = listStrings(hash);
      commands.push([
        'MSET',
        first,
        String(value),
        ...others.flatMap((name) => [name, String(value)]),
      ]);
    }
    // The request is sent after an await, when both operations have recorded their start.
    let sent: Promise<unknown> | undefined;
    const send = (): Promise<unknown> => (sent ??= this.redis.runAtomically(actor, commands));
    const [replies] = await Promise.all([
      actor.record({ op: 'write', key: group, value }, send),
      actor.record({ op: 'txn', key: 'redis', value: appends }, () => send().then(() => appends)),
    ]);
    if (replies !== undefined) this.needsMoreTime = false;
  }

  /** Reads a few records. Such a read is quick enough to fall between two pieces of a commit. */
  private async readSample(actor: Actor): Promise<void> {
    const { random } = actor;
    const group = this.groups.pickKey(random);
    const commands = Array.from({ length: random.integer(1, 4) }, (): RedisCommand => {
      const hash = random.pick(listHashes(group));
      return random.chance(0.5)
        ? ['HMGET', hash, random.pick(fields), random.pick(fields)]
        : ['GET', random.pick(listStrings(hash))];
    });
    await this.read(actor, group, commands);
  }

  private async read(
    actor: Actor,
    key: string,
    commands: readonly RedisCommand[],
  ): Promise<boolean> {
    const read = await actor.record({ op: 'read', key }, async () =>
      summarizeRecords(await this.redis.runAtomically(actor, commands)),
    );
    return read !== undefined;
  }
}

/** Returns the value that all records have, or else the list of their different values. */
export function summarizeRecords(replies: readonly unknown[]): unknown {
  const values = [...new Set(replies.flat())].map((each) => (each === null ? null : Number(each)));
  return values.length === 1 ? values[0] : values;
}

function listHashes(group: string): readonly string[] {
  return Array.from({ length: slotCount }, (_, n) => (n === 0 ? group : `${group}/${n}`));
}

function listStrings(hash: string): readonly [string, ...string[]] {
  return [`{${hash}}`, ...Array.from({ length: stringsPerSlot - 1 }, (_, n) => `{${hash}}${n}`)];
}
