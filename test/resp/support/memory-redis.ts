/**
 * Executes Redis commands on in-memory values. Between commands, each value is encoded and decoded
 * as it would be on disk: a collection either as one record or as one record per element.
 */
import { allPermissions } from '../../../src/auth/access.js';
import { defaultLimits } from '../../../src/config/limits.js';
import { PendingSamples } from '../../../src/observe/key-sampler.js';
import { Outbox } from '../../../src/resp/pubsub/outbox.js';
import { createTestContext } from './command-context.js';
import {
  extractKeys,
  type JobContext,
  type SlotCommand,
} from '../../../src/resp/definition/command.js';
import { commands } from '../../../src/resp/commands/command-table.js';
import { CommandError } from '../../../src/resp/protocol/errors.js';
import {
  encodeReply,
  error,
  type Reply,
  type RespVersion,
} from '../../../src/resp/protocol/reply.js';
import { ScriptRestartError, type ScriptRestarts } from '../../../src/resp/scripts/lua.js';
import type { CollectionValue } from '../../../src/shard/values/collection-value.js';
import { decodeCollection } from '../../../src/shard/values/collections.js';
import { HashValue } from '../../../src/shard/values/hash-value.js';
import {
  TransactionKeyspace,
  WrongTypeError,
  type KeyEntry,
} from '../../../src/shard/values/keyspace.js';
import { ListValue } from '../../../src/shard/values/list-value.js';
import { SetValue } from '../../../src/shard/values/set-value.js';
import { SortedSetValue } from '../../../src/shard/values/sorted-set-value.js';
import { StreamValue } from '../../../src/shard/values/stream/stream-value.js';
import { type Value, isString } from '../../../src/shard/values/value.js';
import { StoredCollection, type CollectionClass } from '../../shard/values/stored-collection.js';
import { parse, type RedisValue } from '../../support/redis-client.js';

type Stored = StoredCollection<CollectionValue>;

const classes = {
  hash: HashValue,
  list: ListValue,
  set: SetValue,
  zset: SortedSetValue,
  stream: StreamValue,
} as const;

export class MemoryRedis {
  nowMs = 1_700_000_000_000;
  version: RespVersion = 2;
  private readonly held = new Map<string, KeyEntry>();
  private draws = 0;
  private readonly hasRecords: boolean;
  private readonly stored = new Map<string, Stored>();

  /** If `hasRecords` is true, even small collections are stored as one record per element. */
  constructor(hasRecords = false) {
    this.hasRecords = hasRecords;
  }

  /** Executes a space-separated command such as 'HSET key field value', and returns its reply. */
  async ask(command: string): Promise<RedisValue> {
    const bytes = await this.send(command.split(' ').map((word) => Buffer.from(word, 'latin1')));
    return parse(bytes.toString('latin1'), 0)?.value ?? null;
  }

  /** Executes a command and returns its raw reply. */
  async send(words: readonly Buffer[]): Promise<Buffer> {
    const name = words[0]?.toString('latin1').toLowerCase() ?? '';
    const command = commands.get(name);
    if (command?.kind !== 'slot') throw new Error(`no command ${name}`);
    return encodeReply(await this.reply(command, words), this.version);
  }

  private async reply(
    command: SlotCommand,
    words: readonly Buffer[],
    scriptRestarts?: ScriptRestarts,
  ): Promise<Reply> {
    const { arity, name } = command;
    if (arity > 0 ? words.length !== arity : words.length < -arity)
      return error(`ERR wrong number of arguments for '${name}' command`);
    try {
      const keys = extractKeys(command, words).map((key) => key.toString('latin1'));
      const keyspace = new TransactionKeyspace({
        nowMs: this.nowMs,
        found: keys.map((key) => [Buffer.from(key, 'latin1'), this.find(key)]),
        // The golden-ratio sequence is evenly distributed and deterministic.
        random: () => (this.draws++ * 0.618_033_988_749) % 1,
      });
      const job =
        command.group === 'scripting' ? { ...createScriptJob(), scriptRestarts } : undefined;
      const reply = await command.execute(words.slice(1), keyspace, job);
      await this.keep(keyspace);
      return reply;
    } catch (problem) {
      if (problem instanceof CommandError || problem instanceof WrongTypeError)
        return error(problem.message);
      if (problem instanceof ScriptRestartError)
        return this.reply(command, words, problem.restarts);
      throw problem;
    }
  }

  find(key: string): KeyEntry | undefined {
    const held = this.held.get(key);
    if (held === undefined) return undefined;
    const isExpired = held.expiresAtMs !== 0 && held.expiresAtMs <= this.nowMs;
    if (isExpired) return undefined;
    const stored = this.stored.get(key);
    if (stored === undefined) return { ...held, value: restored(held.value) };
    stored.reopen();
    // The cast is safe, because the stored collection was created from a Value.
    return { ...held, value: stored.value as Value };
  }

  private async keep(keyspace: TransactionKeyspace): Promise<void> {
    const before = [...this.stored.values()];
    for (const change of keyspace.changes()) {
      const key = Buffer.from(change.key).toString('latin1');
      const old = this.held.get(key);
      if (change.kind !== 'expiry') this.stored.delete(key);
      if (change.kind === 'remove') this.held.delete(key);
      else if (change.kind === 'store') {
        const { value } = change.entry;
        this.held.set(key, change.entry);
        if (!this.hasRecords || isString(value)) continue;
        // A renamed collection keeps its identity.
        const kind: CollectionClass<CollectionValue> = classes[value.type];
        const stored = before.find((each) => each.value === value) ?? new StoredCollection(kind);
        stored.value = value;
        await stored.store();
        this.stored.set(key, stored);
      } else if (old !== undefined) this.held.set(key, { ...old, expiresAtMs: change.expiresAtMs });
    }
  }
}

function restored(value: Value): Value {
  // A hash with expiring fields has no packed encoding.
  if (isString(value) || (value.type === 'hash' && value.expiringCount > 0)) return value;
  const bytes = value.encode();
  if (value.type !== 'stream' && bytes.byteLength !== value.byteLength)
    throw new Error(`a ${value.type} of ${bytes.byteLength} bytes says ${value.byteLength}`);
  return decodeCollection(value.type, bytes);
}

function createScriptJob(): JobContext {
  const { broker, notifier, info, keySampler } = createTestContext({});
  const outbox = new Outbox(broker, notifier, defaultLimits.redisRequestBytesMax);
  const samples = new PendingSamples(keySampler);
  return { permissions: allPermissions, limits: defaultLimits, info, outbox, samples };
}
