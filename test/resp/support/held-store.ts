/** A fake store for tests of a Redis connection. */
import { defaultLimits } from '../../../src/config/limits.js';
import type { KvError } from '../../../src/runtime/errors.js';
import type { Store, RedisJobRequest } from '../../../src/resp/store/store.js';
import type { WriteOperation } from '../../../src/shard/apply/command.js';
import { TransactionKeyspace } from '../../../src/shard/values/keyspace.js';
import { slotOf } from '../../../src/slots/slot.js';

export const limits = {
  argumentBytesMax: 1000,
  commandBytesMax: 10_000,
  argumentsMax: 100,
  keysInFlightMax: 16,
  unreadBytesMax: 100_000,
};

/** An in-memory store that replies when the test releases it, or in the next event-loop tick. */
export class HeldStore {
  readonly values = new Map<string, string>();
  /** Counters of the started and of the unanswered reads and writes. */
  begun = 0;
  /** Each request with its keys, such as 'read a', 'write a' or 'job a b'. */
  readonly requests: string[] = [];
  running = 0;
  runningMost = 0;
  hold: (key: string) => Promise<void> = () => new Promise(setImmediate);
  fails: KvError | undefined;

  slotOf = slotOf;
  readonly leads = (): boolean => false;
  readonly monotonicMs = (): number => 0;
  readonly wallMs = (): number => 0;
  waitForTurn: Store['waitForTurn'] = () => Promise.resolve();
  readonly limits = defaultLimits;
  readonly scan = (): never => {
    throw new Error('no scan is tested');
  };

  readonly read: Store['read'] = (key, done) => void this.valueAt(key).then(done, done);
  readonly readSnapshot: Store['readSnapshot'] = () => Promise.resolve(undefined);
  readonly commitInOnePhase: Store['commitInOnePhase'] = () => Promise.resolve(undefined);
  readonly write: Store['write'] = (operation, done) => void this.apply(operation).then(done, done);

  private async valueAt(key: Uint8Array) {
    const name = Buffer.from(key).toString();
    this.requests.push(`read ${name}`);
    await this.answer(name);
    const value = this.values.get(name);
    return value === undefined
      ? undefined
      : { key, value: Buffer.from(value), revision: 1, expiresAtMs: 0 };
  }

  async executeJob({ job: work }: RedisJobRequest) {
    this.requests.push(`job ${work.keys.map((key) => Buffer.from(key).toString()).join(' ')}`);
    await this.answer('');
    const found = work.keys.map((key) => {
      const value = this.values.get(Buffer.from(key).toString());
      return [
        key,
        value === undefined ? value : { value: Buffer.from(value), expiresAtMs: 0 },
      ] as const;
    });
    const keyspace = new TransactionKeyspace({ nowMs: 1, random: () => 0, found });
    const replies = await work.execute(keyspace);
    for (const change of keyspace.changes())
      if (change.kind === 'store' && Buffer.isBuffer(change.entry.value))
        this.values.set(Buffer.from(change.key).toString(), change.entry.value.toString());
    return replies;
  }

  private async apply(operation: WriteOperation) {
    const name = Buffer.from(operation.key).toString();
    this.requests.push(`write ${name}`);
    await this.answer(name);
    if (operation.kind === 'delete') throw new Error('no delete is tested');
    if (operation.kind === 'increment') {
      const value = Number(this.values.get(name) ?? 0) + operation.delta;
      this.values.set(name, String(value));
      return { kind: 'increment', value, revision: 1 } as const;
    }
    if (operation.kind !== 'put') throw new TypeError(operation.kind);
    this.values.set(name, Buffer.from(operation.value).toString());
    return { kind: 'put', applied: true, revision: 1, previous: undefined } as const;
  }

  private async answer(name: string): Promise<void> {
    this.begun++;
    this.runningMost = Math.max(this.runningMost, ++this.running);
    await this.hold(name);
    this.running--;
    if (this.fails !== undefined) throw this.fails;
  }
}

/**
 * Waits for some event-loop ticks. Client and server share the loop, so this is independent of
 * machine speed.
 */
export async function passTurns(): Promise<void> {
  for (let turn = 0; turn < 1000; turn++) await new Promise(setImmediate);
}
