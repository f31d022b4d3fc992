/** Sends a simulated client's gRPC transactions with sessions, and its Redis transactions. */
import type { TxnReply, TxnRequest } from '../../../proto/messages.js';
import { SessionTracker } from '../../../src/client/session-tracker.js';
import { KvError } from '../../../src/runtime/errors.js';
import { rpc } from '../../../src/wire/rpc.js';
import { parse, type RedisValue } from '../../support/redis-client.js';
import { ClientCalls, get } from '../node/clients/client-calls.js';
import type { NodeWorld } from '../node/sim-node.js';
import type { SimRandom } from '../random.js';

export const toText = (bytes: Uint8Array | undefined): string =>
  Buffer.from(bytes ?? '').toString();

/** The errors that faults may cause. Any other, such as KV_INTERNAL, fails the run. */
const expectedCodes = new Set([
  'KV_UNAVAILABLE',
  'KV_NOT_LEADER',
  'KV_WRONG_SHARD',
  'KV_MOVING',
  'KV_OVERLOADED',
  'KV_DISK_FULL',
  'KV_DEADLINE',
  'KV_UNKNOWN_OUTCOME',
  'KV_SESSION_EXPIRED',
]);

/** Returns whether a request that failed with this error may have taken effect. */
export function isOutcomeUnknown(error: unknown): boolean {
  if (!(error instanceof KvError)) throw error;
  // Skewed clocks can make a session's deadline invalid on another shard.
  if (!expectedCodes.has(error.code) && !error.message.includes('not_after_ms')) throw error;
  return error.outcome === 'unknown';
}

export class TxnCalls extends ClientCalls {
  /** The time that one request may take with all its attempts. */
  withinMs = 4000;
  private readonly createSessions: () => SessionTracker;
  private sessions: SessionTracker;

  constructor(world: NodeWorld, place: number, random: SimRandom) {
    super(world, place, random);
    let created = 0;
    this.createSessions = () => {
      const clientId = Buffer.alloc(16, 0xfe);
      clientId.writeUInt16BE(place);
      clientId.writeUInt32BE(created++, 2);
      return new SessionTracker(clientId, world.timeline);
    };
    this.sessions = this.createSessions();
  }

  /** Forgets the log time of the sessions, which another shard's clock may contradict. */
  restartSessions(): void {
    this.sessions = this.createSessions();
  }

  /** Reads the keys in one Txn. A key that is absent has revision 0. */
  async readKeys(names: readonly string[]): Promise<{ text: string; revision: number }[]> {
    const then = names.map((name) => ({ get: { key: Buffer.from(name) } }));
    const options = { key: Buffer.from(names[0] ?? ''), isRead: true, withinMs: this.withinMs };
    const { results = [] } = await this.call(rpc.txn, { then }, options);
    return results.map(({ get: read }) => ({
      text: toText(read?.kv?.value),
      revision: read?.kv?.revision ?? 0,
    }));
  }

  /** Runs `use` with a function that sends the request under one session, with retries. */
  async withSession<T>(
    firstKey: string,
    request: TxnRequest,
    use: (send: () => Promise<TxnReply>) => Promise<T>,
  ): Promise<T> {
    const { sessions, withinMs } = this;
    const key = Buffer.from(firstKey);
    while (!sessions.knowsLogTime) {
      const options = { key, isRead: true, withinMs, wantLogTime: true };
      sessions.recordLogTime((await this.call(get, { key }, options)).header?.logTimeMs);
    }
    const session = sessions.beginWrite();
    try {
      return await use(() =>
        this.call(rpc.txn, { ...request, session }, { key, isRead: false, withinMs }),
      );
    } finally {
      sessions.endWrite(session);
    }
  }

  /** Works like `multi`, but returns undefined if a fault has failed the request. */
  tryMulti(argvs: readonly (readonly string[])[]): Promise<RedisValue[] | undefined> {
    return this.multi(argvs[0]?.[1] ?? '', argvs).catch(
      (error: unknown) => void isOutcomeUnknown(error),
    );
  }

  /** Sends commands once, as between MULTI and EXEC. Throws if one of them fails by itself. */
  async multi(firstKey: string, argvs: readonly (readonly string[])[]): Promise<RedisValue[]> {
    const replies = await this.command(argvs, Buffer.from(firstKey), this.withinMs, 0, {
      plainPort: { allowsAnyKeys: true },
    });
    if (replies.length !== argvs.length || replies.some((reply) => reply.startsWith('-')))
      throw new Error(`${JSON.stringify(argvs).slice(0, 300)}: ${replies.join(' ').slice(0, 300)}`);
    return replies.map((reply) => parse(reply, 0)?.value ?? null);
  }
}
