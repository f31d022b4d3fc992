/**
 * Writes strings with MSET and pipelines on the plain port, which use a one-phase commit if the node
 * leads all their keys. The keys of a group are always written together, so the group must
 * behave like one register.
 */
import type { Random } from '../random.js';
import { RedisSessions, type RedisCommand } from './redis-sessions.js';
import { KeyPool, type Actor, type BackgroundContext, type Workload } from './workload.js';

export const isCounter = (key: string): boolean => key.startsWith('counter');

export class StringsWorkload implements Workload {
  private readonly groups: KeyPool;
  private readonly counters: KeyPool;
  private readonly redis = new RedisSessions();
  private nextValue = 1;

  constructor(random: Random, activeKeyCount: number) {
    this.groups = new KeyPool('group', random, activeKeyCount);
    this.counters = new KeyPool('counter', random, activeKeyCount);
  }

  get keys(): readonly string[] {
    return [...this.counters.used, ...this.groups.used];
  }

  start({ signal }: BackgroundContext): void {
    signal.addEventListener('abort', () => {
      this.redis.close();
    });
  }

  async step(actor: Actor): Promise<void> {
    const { random } = actor;
    const [group, counter] = [this.groups.pickKey(random), this.counters.pickKey(random)];
    if (random.chance(0.4)) {
      await this.readBack(actor, random.pick([group, group, counter]));
      return;
    }
    const [value, delta] = [this.nextValue++, random.integer(1, 9)];
    const commands: RedisCommand[] = [
      ['MSET', group, String(value), toSibling(group), String(value)],
      ['INCRBY', counter, String(delta)],
      // A sum beyond 2^53 rejects the one-phase commit, so that a job repeats the whole pipeline.
      ['INCRBY', `${group}/large`, String(Number.MAX_SAFE_INTEGER)],
    ];
    commands.length = random.pick([1, 1, 2, 2, 2, 3]);
    // The first operation sends the pipeline, but only after both have recorded their start.
    let sent: Promise<readonly unknown[]> | undefined;
    const awaitReply = async (n: number): Promise<unknown> => {
      const reply = (await (sent ??= this.redis.runPipeline(actor, commands)))[n];
      if (reply instanceof Error) throw reply;
      return reply;
    };
    await Promise.all([
      actor.record({ op: 'write', key: group, value }, () => awaitReply(0)),
      commands.length > 1 &&
        actor.record({ op: 'add', key: counter, value: delta }, () => awaitReply(1)),
    ]);
  }

  async readBack(actor: Actor, key: string): Promise<boolean> {
    const keys = isCounter(key) ? [key] : [key, toSibling(key)];
    const gets = keys.map((each): RedisCommand => ['GET', each]);
    const read = await actor.record({ op: 'read', key }, async () => {
      const replies = await this.redis.runAtomically(actor, gets);
      const values = replies.map((reply) => (reply === null ? null : Number(reply)));
      // A torn read is recorded as a list, which no write explains.
      return new Set(values).size === 1 ? values[0] : values;
    });
    return read !== undefined;
  }
}

const toSibling = (group: string): string => `${group}/sibling`;
