/** Publishes and subscribes through a pool, and checks the orders that one Redis server guarantees. */
import type { RedisClient, RedisValue } from '../../../support/redis-client.js';
import { routes, wrapInScript, type Command, type PoolClient } from './connection-pool.js';
import type { History, Operation } from './history.js';

const channel = 'events';
/** The slots of these keys lie in four different shards, whose leaders run the scripts. */
const scriptKeys = ['a', 'b', 'c', 'd'];
const incrementAndPublish =
  "redis.call('PUBLISH', ARGV[1], ARGV[2]) return redis.call('INCR', KEYS[1])";
const subscriptionKinds = [
  { subscribe: 'SUBSCRIBE', unsubscribe: 'UNSUBSCRIBE', publish: 'PUBLISH' },
  { subscribe: 'PSUBSCRIBE', unsubscribe: 'PUNSUBSCRIBE', publish: 'PUBLISH' },
  { subscribe: 'SSUBSCRIBE', unsubscribe: 'SUNSUBSCRIBE', publish: 'SPUBLISH' },
] as const;
/** A burst of this many messages keeps the relay between the nodes busy, which widens the races. */
const burstLength = 8;

/** Returns the payload of a pushed message, or nothing for any other reply. */
function extractPayload(value: RedisValue): readonly string[] {
  if (typeof value === 'string' && value.startsWith('-')) throw new Error(value);
  const isMessage = Array.isArray(value) && String(value[0]).endsWith('message');
  return isMessage ? [String(value.at(-1))] : [];
}

/** Publishes a burst or one message by a random route, and returns the number of messages. */
async function publishSomehow(client: PoolClient, command: Command): Promise<number> {
  const route = client.pick(routes);
  if (route === 'direct')
    return (await client.pipeline(Array.from({ length: burstLength }, () => command))).length;
  await client.send(route, command, client.pick(scriptKeys));
  return 1;
}

/**
 * Subscribes and unsubscribes on each node in turn. A subscriber must get exactly the messages that
 * are published between the two commands.
 */
export async function checkSubscriptionWindows(
  client: PoolClient,
  history: History,
  { name, rounds }: { readonly name: string; readonly rounds: number },
): Promise<void> {
  const listeners = client.pool.addresses.map((address) => client.pool.openListener(address));
  for (let round = 0; round < rounds; round++)
    for (const [index, listener] of listeners.entries()) {
      const { subscribe, unsubscribe, publish } = client.pick(subscriptionKinds);
      const room = `${name}:${round}:${index}`;
      await publishSomehow(client, [publish, room, `before ${room}`]);
      const values = [...(await listener.collect(`${subscribe} ${room}`))];
      const count = await publishSomehow(client, [publish, room, `during ${room}`]);
      values.push(...(await listener.collect(`${unsubscribe} ${room}`)));
      if (String(values.at(-1)) !== `${unsubscribe.toLowerCase()},${room},0`)
        history.report(`${name}: a message follows the confirmation of UNSUBSCRIBE`, room);
      const payloads = values.flatMap(extractPayload);
      if (payloads.includes(`before ${room}`))
        history.report(`${name}: SUBSCRIBE gets a message that was published before it`, room);
      if (payloads.filter((payload) => payload === `during ${room}`).length !== count)
        history.report(
          `${name}: UNSUBSCRIBE overtakes a message that was published before it`,
          room,
        );
    }
}

/** The payloads of a sequence must arrive in this order. Otherwise the fault is reported. */
interface Sequence {
  readonly fault: string;
  readonly payloads: readonly string[];
}

/** Has a subscriber on every node, and compares what each one gets with what the clients have published. */
export class MessageOrder {
  private readonly history: History;
  private readonly listeners: readonly RedisClient[];
  private readonly publicationByPayload = new Map<string, Operation>();
  private readonly sequences: Sequence[] = [];

  private constructor(history: History, listeners: readonly RedisClient[]) {
    this.history = history;
    this.listeners = listeners;
  }

  static async subscribe({ pool }: PoolClient, history: History): Promise<MessageOrder> {
    const listeners = pool.addresses.map((address) => pool.openListener(address));
    for (const listener of listeners) await listener.ask(`SUBSCRIBE ${channel}`);
    return new MessageOrder(history, listeners);
  }

  /** Publishes one message after the other, mostly with a plain PUBLISH. */
  async publishInTurn(client: PoolClient, count: number): Promise<void> {
    for (let n = 0; n < count; n++) {
      const payload = `turn:${client.database}:${n}`;
      const route = client.random.chance(0.7) ? 'direct' : client.pick(routes);
      const key = client.pick(scriptKeys);
      await this.record([payload], () => client.send(route, ['PUBLISH', channel, payload], key));
    }
  }

  /** Lets four writers increment one key and publish atomically. The counter shows the order of their commits. */
  async publishWithCommits(client: PoolClient, rounds: number): Promise<void> {
    const payloads: string[] = [];
    const write = async (writer: PoolClient, payload: string): Promise<void> => {
      const publish: Command = ['PUBLISH', channel, payload];
      const commands: Command[] = writer.random.chance(0.7)
        ? [['MULTI'], ['INCR', 'version'], publish, ['EXEC']]
        : [['EVAL', incrementAndPublish, 1, 'version', channel, payload]];
      const replies = await this.record([payload], () => writer.pipeline(commands));
      const [version] = [replies.at(-1)].flat();
      payloads[Number(version) - 1] = payload;
    };
    const writers = Array.from({ length: 4 }, () => client.fork());
    for (let round = 0; round < rounds; round++)
      await Promise.all(
        writers.map((writer, n) => write(writer, `commit:${client.database}:${round}:${n}`)),
      );
    this.sequences.push({ fault: 'messages on one key are not in the order of commits', payloads });
  }

  /** Sends pipelines that mix PUBLISH with scripts and transactions that publish. */
  async publishInPipelines(client: PoolClient, rounds: number): Promise<void> {
    for (let round = 0; round < rounds; round++) {
      const payloads = Array.from({ length: 8 }, (_, n) => `pipe:${client.database}:${round}:${n}`);
      const commands = payloads.flatMap((payload): Command[] => {
        const publish: Command = ['PUBLISH', channel, payload];
        const key = client.pick(scriptKeys);
        const byRoute = {
          direct: [publish],
          script: [wrapInScript(key, publish)],
          transaction: [['MULTI'], ['INCR', key], publish, ['EXEC']],
        } satisfies Record<string, Command[]>;
        return byRoute[client.pick(routes)];
      });
      await this.record(payloads, () => client.pipeline(commands));
      this.sequences.push({ fault: 'the messages of a pipeline are not in its order', payloads });
    }
  }

  /** Publishes a sentinel message after all others, and checks what each subscriber has got before it. */
  async check(client: PoolClient): Promise<void> {
    const { history, publicationByPayload } = this;
    await client.send('direct', ['PUBLISH', channel, 'end']);
    for (const listener of this.listeners) {
      const received: string[] = [];
      while (received.at(-1) !== 'end') received.push(...extractPayload(await listener.reply()));
      const expected = [...publicationByPayload.keys(), 'end'];
      history.checkEachOnce('a subscriber does not get each message once', expected, received);
      history.checkRealTimeOrder(
        'a message overtakes one whose PUBLISH had replied',
        received.flatMap((payload) => publicationByPayload.get(payload) ?? []),
      );
      const positions = new Map(received.map((payload, position) => [payload, position]));
      for (const { fault, payloads } of this.sequences)
        for (const [n, payload] of payloads.entries()) {
          const next = payloads[n + 1] ?? 'end';
          if ((positions.get(next) ?? Infinity) < (positions.get(payload) ?? -1))
            history.report(fault, `${next} before ${payload}`);
        }
    }
  }

  private async record<T>(payloads: readonly string[], publish: () => Promise<T>): Promise<T> {
    const { result, ...times } = await this.history.time(publish);
    for (const name of payloads) this.publicationByPayload.set(name, { name, ...times });
    return result;
  }
}
