/**
 * Builds a transaction with optimistic concurrency control: the writes are applied atomically if every checked key still
 * has the expected revision. Keys of several slots need cluster level 5, and are slower than keys with a common hash tag.
 *
 *     await kv.txn().check('x', revision).put('y', '2').commit();
 */
import type { CompareMessage, OperationMessage, TxnReply } from '../../../proto/messages.js';
import { decodeLeaseId } from '../coordination/lease-id.js';
import {
  checkArgument,
  checkNoArguments,
  checkOptions,
  expiryRules,
  integerRule,
  lifetimeRules,
  requestRules,
  revisionRule,
  type ExpiryOptions,
  type LifetimeOptions,
  type RequestOptions,
} from './options.js';
import { encodeKey, recoverWriteResult, toOperationOptions, type Scope } from './scope.js';

export interface CommitResult {
  /** False if a check failed. Nothing was written in that case. */
  readonly succeeded: boolean;
  /**
   * The new revision of the slot of the first check or write, or 0 if the transaction wrote nothing there.
   */
  readonly revision: number;
  /**
   * The new revision of each key that was put or incremented, because revisions count per slot. It
   * is empty if a transaction of several hundred writes was retried, and had already been applied.
   */
  readonly revisions: ReadonlyMap<string, number>;
}

/** Collects checks and writes, and sends nothing until `commit`. The builder methods throw KV_INVALID synchronously. */
export class KvTransaction<V> {
  private readonly scope: Scope<V>;
  private readonly checks: CompareMessage[];
  private readonly writes: OperationMessage[] = [];
  /** The key of each write, as the caller named it. */
  private readonly keys: string[] = [];

  constructor(scope: Scope<V>, checks: readonly CompareMessage[] = []) {
    this.checks = [...checks];
    this.scope = scope;
  }

  /** Requires the key to have this revision at commit. Revision 0 requires the key to be missing. */
  check(key: string, revision: number): this {
    const usage = "check('key', entry?.revision ?? 0)";
    checkArgument('revision', revision, revisionRule, usage);
    this.checks.push({ key: encodeKey(this.scope, key, usage), revision });
    return this;
  }

  put(key: string, value: V, options: LifetimeOptions = {}): this {
    const usage = "txn().put('key', value, { ttlMs: 60_000 })";
    const { prefix, codec } = this.scope;
    checkOptions(options, lifetimeRules, usage);
    const put = {
      key: encodeKey(this.scope, key, usage),
      value: codec.encode(value, prefix + key),
      ttlMs: options.ttlMs ?? 0,
      lease: decodeLeaseId(options.lease),
    };
    return this.addWrite(key, { put });
  }

  delete(key: string, ...extra: readonly never[]): this {
    const usage = "txn().check('key', revision).delete('key')";
    checkNoArguments(extra, usage);
    return this.addWrite(key, { delete: { key: encodeKey(this.scope, key, usage) } });
  }

  /** Adds to a counter. If the key holds something other than an integer, the whole transaction fails. */
  increment(key: string, delta = 1, options: ExpiryOptions = {}): this {
    const usage = "txn().increment('key', 1, { ttlMs: 60_000 })";
    checkArgument('delta', delta, integerRule, usage);
    checkOptions(options, expiryRules, usage);
    const ttlMs = options.ttlMs ?? 0;
    return this.addWrite(key, {
      increment: { key: encodeKey(this.scope, key, usage), delta, ttlMs },
    });
  }

  async commit(options: RequestOptions = {}): Promise<CommitResult> {
    checkOptions(options, requestRules, 'commit({ timeoutMs: 1000 })');
    const request = { compare: [...this.checks], then: [...this.writes] };
    const reply: Pick<TxnReply, 'succeeded' | 'revision' | 'results'> = await this.scope.client
      .txn(request, toOperationOptions(this.scope, options))
      .catch(recoverWriteResult);
    const { succeeded, revision, results = [] } = reply;
    const revisions = new Map<string, number>();
    for (const [n, key] of this.keys.entries()) {
      const written = results[n]?.put ?? results[n]?.increment;
      if (written) revisions.set(key, written.revision);
      else if (results[n]?.delete) revisions.delete(key);
    }
    return { succeeded, revision, revisions };
  }

  private addWrite(key: string, write: OperationMessage): this {
    this.keys.push(key);
    this.writes.push(write);
    return this;
  }
}
