/**
 * A simulated client that appends unique numbers to lists and reads them, in transactions over many
 * slots and with single keys. A list is a string of numbers, or a Redis list.
 */
import type { TxnStep } from '../../../src/testing/history/strict-serializability.js';
import type { RedisValue } from '../../support/redis-client.js';
import { get } from '../node/clients/client-calls.js';
import type { SimRandom } from '../random.js';
import { isOutcomeUnknown, toText, TxnCalls } from './txn-calls.js';
import type { TxnWorld } from './txn-world.js';

/** The operator pins keys that begin with `l` or `re`. */
const stringNames = ['log', 'rest'];
const redisListName = 'line';
/** With three elements of this size, a Redis list has a record for each element. */
const elementBytes = 700;

/** Executes the commands in ARGV, whose keys need not be declared. */
const script = `local replies = {}
for n, text in ipairs(ARGV) do replies[n] = redis.call(unpack(cjson.decode(text))) or '' end
return replies`;

const isRedisList = (key: string): boolean => key.endsWith(redisListName);
const parseNumbers = (text: string): number[] => text.split(' ').filter(Boolean).map(Number);

export class ListClient {
  readonly calls: TxnCalls;
  private readonly world: TxnWorld;
  private readonly place: number;
  private readonly random: SimRandom;
  private readonly stringKeys: readonly string[];
  private readonly allKeys: readonly string[];

  constructor(world: TxnWorld, place: number, random: SimRandom) {
    const { tags } = world.sim.plan;
    this.world = world;
    this.place = place;
    this.random = random;
    this.calls = new TxnCalls(world.sim, place, random.split());
    this.stringKeys = tags.flatMap((tag) => stringNames.map((name) => `{${tag}}${name}`));
    this.allKeys = [...this.stringKeys, ...tags.map((tag) => `{${tag}}${redisListName}`)];
  }

  async operate(): Promise<void> {
    const { random } = this;
    const length = random.integer(2, 5);
    const choice = random.integer(0, 9);
    if (choice < 2) await this.compareAndAppend(length);
    else if (choice < 3) await this.readByTxn(random.shuffled(this.stringKeys).slice(0, length));
    else if (choice < 4) await this.readByGet(random.pick(this.stringKeys) ?? '');
    else if (choice < 5) await this.sendToRedis(this.drawSteps(1, 0.6), 'single-key operation ok');
    else if (choice < 6) await this.sendToRedis(this.drawSteps(length, 0), 'MULTI ok');
    else await this.sendToRedis(this.drawSteps(length, 0.6), choice < 9 ? 'MULTI ok' : 'script ok');
  }

  /** Runs a script that declares these keys, and none of its lists. */
  async runScript(declared: readonly string[]): Promise<void> {
    await this.sendToRedis(this.drawSteps(this.random.integer(2, 5), 0.5), 'script ok', declared);
  }

  /** Reads every list in one transaction, and returns whether that has succeeded. */
  async readAll(): Promise<boolean> {
    const steps = this.allKeys.map((key): TxnStep => ['read', key]);
    return (await this.sendToRedis(steps, 'MULTI ok')) !== undefined;
  }

  /** Lets a key's expiry race with a PERSIST in a transaction, whose reply must then stay true. */
  async persist(): Promise<void> {
    const { random, calls, world } = this;
    const [key = '', other = ''] = random
      .shuffled(world.sim.plan.tags)
      .map((tag) => `{${tag}}tmp${world.nextNumber()}`);
    try {
      await calls.multi(key, [['SET', key, 'v', 'PX', String(random.integer(5, 150))]]);
      const [, persisted] = await calls.multi(other, [
        ['SET', other, 'v', 'PX', '50'],
        ['PERSIST', key],
      ]);
      await calls.pause(200);
      const [exists] = await calls.multi(key, [['EXISTS', key]]);
      if (exists !== persisted)
        throw new Error(`${key}: PERSIST gave ${String(persisted)}, and EXISTS ${String(exists)}`);
      world.coverage.count(persisted === 1 ? 'key persisted' : 'key expired before PERSIST');
    } catch (error) {
      isOutcomeUnknown(error);
    }
  }

  private drawSteps(length: number, appendShare: number): readonly TxnStep[] {
    const { random } = this;
    return Array.from({ length }, (): TxnStep => {
      const key = random.pick(this.allKeys) ?? '';
      return random.chance(appendShare) ? ['append', key, this.world.nextNumber()] : ['read', key];
    });
  }

  private async readByGet(name: string): Promise<void> {
    const { calls, world } = this;
    const key = Buffer.from(name);
    await this.record([['read', name]], async () => {
      const { kv } = await calls.call(
        get,
        { key },
        { key, isRead: true, withinMs: calls.withinMs },
      );
      world.coverage.count('single-key operation ok');
      return [['read', name, parseNumbers(toText(kv?.value))]];
    });
  }

  private async readByTxn(keys: readonly string[]): ReturnType<TxnCalls['readKeys']> {
    let found: Awaited<ReturnType<TxnCalls['readKeys']>> = [];
    await this.record(
      keys.map((key) => ['read', key]),
      async () => {
        found = await this.calls.readKeys(keys);
        return keys.map((key, n) => ['read', key, parseNumbers(found[n]?.text ?? '')]);
      },
    );
    return found;
  }

  /** Reads some keys, and appends to a few of them if none has changed since. */
  private async compareAndAppend(length: number): Promise<void> {
    const { random, world } = this;
    const keys = random.shuffled(this.stringKeys).slice(0, length);
    const found = await this.readByTxn(keys);
    if (found.length === 0) return;
    const lists = found.map(({ text, revision }, n) => ({ name: keys[n] ?? '', text, revision }));
    const written = random
      .shuffled(lists)
      .slice(0, random.integer(1, 2))
      .map((list) => ({ ...list, element: world.nextNumber() }));
    const steps = [
      ...lists.map(({ name, text }): TxnStep => ['read', name, parseNumbers(text)]),
      ...written.map(({ name, element }): TxnStep => ['append', name, element]),
    ];
    const request = {
      compare: lists.map(({ name, revision }) => ({
        key: Buffer.from(name),
        ...(revision === 0 ? { exists: false } : { revision }),
      })),
      then: written.map(({ name, text, element }) => ({
        put: { key: Buffer.from(name), value: Buffer.from(`${text} ${element}`) },
      })),
    };
    await this.record(steps, async () => {
      const { succeeded } = await this.calls.withSession(keys[0] ?? '', request, (send) => send());
      world.coverage.count(succeeded ? 'Txn ok' : 'Txn condition not met');
      return succeeded ? steps : undefined;
    });
  }

  private sendToRedis(
    steps: readonly TxnStep[],
    how: 'MULTI ok' | 'script ok' | 'single-key operation ok',
    declared: readonly string[] = [steps[0]?.[1] ?? ''],
  ): Promise<readonly TxnStep[] | undefined> {
    const [first = ''] = declared;
    const commands = steps.map(toCommand);
    return this.record(steps, async () => {
      const texts = commands.map((command) => JSON.stringify(command));
      const source = script + this.world.scriptSuffix;
      const call = ['EVAL', source, String(declared.length), ...declared, ...texts];
      const replies =
        how === 'script ok'
          ? ((await this.calls.multi(first, [call]))[0] ?? [])
          : await this.calls.multi(first, commands);
      this.world.coverage.count(how);
      return steps.map((step, n) =>
        step[0] === 'append' ? step : ['read', step[1], toList((replies as RedisValue[])[n])],
      );
    });
  }

  /** Adds a transaction to the history. `send` resolves with undefined if it had no effect. */
  private async record(
    steps: readonly TxnStep[],
    send: () => Promise<readonly TxnStep[] | undefined>,
  ): Promise<readonly TxnStep[] | undefined> {
    const { history, nextNumber, coverage, sim } = this.world;
    const called = { client: this.place, op: 'txn', key: '', value: steps } as const;
    const callNs = nextNumber();
    let output: readonly TxnStep[] | undefined;
    let status: 'ok' | 'fail' | 'info';
    try {
      output = await send();
      status = output === undefined ? 'fail' : 'ok';
    } catch (error) {
      status = isOutcomeUnknown(error) ? 'info' : 'fail';
      coverage.count(status === 'info' ? 'transaction unknown' : 'transaction failed');
      if (sim.trace.isRead) sim.trace.line(`client ${this.place}: ${String(error)}`);
    }
    history.push({ ...called, output, status, callNs, returnNs: nextNumber() });
    sim.trace.mix(callNs + status.length);
    if (sim.trace.isRead)
      sim.trace.line(`client ${this.place} ${status} ${JSON.stringify(output ?? steps)}`);
    return output;
  }
}

function toCommand([kind, key, element]: TxnStep): readonly string[] {
  if (kind === 'read') return isRedisList(key) ? ['LRANGE', key, '0', '-1'] : ['GET', key];
  return isRedisList(key)
    ? ['RPUSH', key, String(element).padEnd(elementBytes)]
    : ['APPEND', key, ` ${element}`];
}

function toList(reply: RedisValue | undefined): readonly number[] {
  return Array.isArray(reply) ? reply.map(Number) : parseNumbers(String(reply ?? ''));
}
