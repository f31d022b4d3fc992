/**
 * Builds a transaction with optimistic concurrency control: the writes are applied atomically if every checked key still
 * has the expected revision. All keys must be in one slot, which a common hash tag such as `{a}` ensures:
 *
 *     await kv.txn().check('{a}x', revision).put('{a}y', '2').commit();
 */
import type { CompareMessage, OperationMessage } from '../../../proto/messages.js';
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
  /** The revision of all keys that the transaction wrote, or 0 if it wrote none. */
  readonly revision: number;
}

/** Collects checks and writes, and sends nothing until `commit`. The builder methods throw KV_INVALID synchronously. */
export class KvTransaction<V> {
  private readonly scope: Scope<V>;
  private readonly checks: CompareMessage[];
  private readonly writes: OperationMessage[] = [];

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
      lease: options.lease,
    };
    this.writes.push({ put });
    return this;
  }

  delete(key: string, ...extra: readonly never[]): this {
    const usage = "txn().check('key', revision).delete('key')";
    checkNoArguments(extra, usage);
    this.writes.push({ delete: { key: encodeKey(this.scope, key, usage) } });
    return this;
  }

  /** Adds to a counter. If the key holds something other than an integer, the whole transaction fails. */
  increment(key: string, delta = 1, options: ExpiryOptions = {}): this {
    const usage = "txn().increment('key', 1, { ttlMs: 60_000 })";
    checkArgument('delta', delta, integerRule, usage);
    checkOptions(options, expiryRules, usage);
    const ttlMs = options.ttlMs ?? 0;
    this.writes.push({ increment: { key: encodeKey(this.scope, key, usage), delta, ttlMs } });
    return this;
  }

  async commit(options: RequestOptions = {}): Promise<CommitResult> {
    checkOptions(options, requestRules, 'commit({ timeoutMs: 1000 })');
    const request = { compare: [...this.checks], then: [...this.writes] };
    const { succeeded, revision } = await this.scope.client
      .txn(request, toOperationOptions(this.scope, options))
      .catch(recoverWriteResult);
    return { succeeded, revision };
  }
}
