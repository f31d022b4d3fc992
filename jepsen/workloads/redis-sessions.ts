/** Runs Redis commands with ioredis, on the plain port of a random node. Nothing is resent. */
import { Redis } from 'ioredis';
import { NotAppliedError } from '../../src/testing/history/recorder.js';
import { parseErrorReply } from './redis-connection.js';
import type { Actor } from './workload.js';

export type RedisCommand = readonly [name: string, key: string, ...rest: string[]];

const replyTimeoutMs = 15_000;
/** The script takes its commands as JSON, so it may also use keys that were not declared. */
const script = `
  local replies = {}
  for n, command in ipairs(cjson.decode(ARGV[1])) do replies[n] = redis.call(unpack(command)) end
  return replies`;

export class RedisSessions {
  /** The open connections, by client and node. */
  private readonly connections = new Map<string, Redis>();

  /** Resolves with one reply for each command. Rejects with KvError or NotAppliedError. */
  async runAtomically(
    actor: Actor,
    commands: readonly RedisCommand[],
  ): Promise<readonly unknown[]> {
    const redis = await this.connect(actor);
    try {
      return await sendInRandomForm(redis, commands, actor);
    } catch (error) {
      // After a timeout, the late reply must not delay the next command.
      redis.disconnect();
      throw parseErrorReply(error instanceof Error ? error.message : String(error));
    }
  }

  /** Resolves with a reply or a KvError for each command. Rejects with NotAppliedError. */
  async runPipeline(actor: Actor, commands: readonly RedisCommand[]): Promise<readonly unknown[]> {
    const redis = await this.connect(actor);
    const results = (await redis.pipeline(toIoredisCommands(commands)).exec()) ?? [];
    if (results.some(([error]) => error !== null)) redis.disconnect();
    return results.map(([error, reply]) =>
      error === null ? reply : parseErrorReply(error.message),
    );
  }

  close(): void {
    for (const redis of this.connections.values()) redis.disconnect();
  }

  private async connect({ client, random, redisEndpoints }: Actor): Promise<Redis> {
    const address = random.pick(redisEndpoints);
    const name = `${client} ${address}`;
    const known = this.connections.get(name);
    if (known?.status === 'ready' && known.stream.writable) return known;
    known?.disconnect();
    const redis = new Redis(`redis://${address}`, {
      lazyConnect: true,
      retryStrategy: () => null,
      enableOfflineQueue: false,
      enableReadyCheck: false,
      connectTimeout: 2000,
      commandTimeout: replyTimeoutMs,
    });
    // The same error also rejects the pending command.
    redis.on('error', () => undefined);
    this.connections.set(name, redis);
    await redis.connect().catch((error: unknown) => {
      throw new NotAppliedError(`no connection: ${String(error)}`);
    });
    return redis;
  }
}

function toIoredisCommands(commands: readonly RedisCommand[]): string[][] {
  return commands.map(([name, ...rest]) => [name.toLowerCase(), ...rest]);
}

/** Sends the commands as one command, as a script or in MULTI. */
async function sendInRandomForm(
  redis: Redis,
  commands: readonly RedisCommand[],
  { client, random }: Actor,
): Promise<readonly unknown[]> {
  const keys = commands.map(([, key]) => key);
  const [[name, ...words] = ['PING']] = commands;
  if (commands.length === 1) return [await redis.call(name, words)];
  if (commands.every(([each]) => each === 'GET')) return redis.mget(keys);
  if (random.chance(0.4)) {
    // A round reads locally only on shards that it has already called. Unused keys make it call several.
    const unused = Array.from({ length: 4 }, (_, n) => `unused-${client}-${n}`);
    const declared = random.pick([[], keys.slice(0, 1), keys, unused, unused]);
    const isReadOnly = commands.every(([each]) => each === 'GET' || each === 'LRANGE');
    const call = [script, declared.length, ...declared, JSON.stringify(commands)];
    return (await redis.call(isReadOnly ? 'EVAL_RO' : 'EVAL', call)) as unknown[];
  }
  const multi = redis.multi(toIoredisCommands(commands));
  return ((await multi.exec()) ?? []).map(([error, reply]) => {
    if (error !== null) throw error;
    return reply;
  });
}
