/**
 * `transact`: optimistic concurrency control with validation at commit. The function reads keys at different times,
 * and one Txn then applies its writes if each of those keys still has its revision.
 *
 * Invariant: whatever a run returns or throws reaches the caller only if all its reads held at one instant of the
 * call. A key's revision never returns, also across migrations. A missing key may have come and gone meanwhile,
 * which is harmless, because the run is equivalent to one at that instant.
 *
 *     await kv.transact(async (tx) => tx.put('copy', (await tx.get('original')) ?? ''));
 */
import {
  ReadLevel,
  type CompareMessage,
  type KeyValueMessage,
  type OperationMessage,
} from '../../../proto/messages.js';
import type { Clock } from '../../runtime/clock.js';
import { KvError, notAppliedError, type ErrorCode } from '../../runtime/errors.js';
import { unwatchAbort, watchAbort } from '../abort-watch.js';
import { firstAttemptMs, isTransientError } from '../attempts.js';
import type { OperationOptions } from '../client-options.js';
import { findClock } from '../clock.js';
import { describeKeys, nameKeys } from '../error-origin.js';
import {
  checkArgument,
  checkOptions,
  functionRule,
  transactRules,
  type TransactOptions,
} from '../store/options.js';
import { recoverWriteResult, toOperationOptions, type Scope } from '../store/scope.js';
import { asKvError, cancelledError } from '../unary-call.js';
import { retryOnConflict, type AttemptResult, type MustGiveWay } from './retry-loop.js';
import { createTransactionView, type TransactionView } from './transaction-view.js';
import { Workspace } from './workspace.js';

/** The function of `transact`. It can run several times, so it should have no effects except through `tx`. */
export type TransactionFunction<V, T> = (tx: TransactionView<V>) => T | Promise<T>;

/** The lock that must be held at the commit. */
interface Guard {
  readonly compare: CompareMessage;
  /** The transaction calls this when it finds the lock lost, and rejects with the result. */
  readonly onLost: () => KvError;
}

type RunEnding<T> =
  | { readonly kind: 'returned'; readonly value: T }
  | { readonly kind: 'threw'; readonly error: unknown }
  | { readonly kind: 'outdated' };

/** The reads of a function that still runs are validated at this interval, because they may have made it loop or hang. */
const validationIntervalMs = 1000;

/** These errors refuse the keys or values that a run has chosen, perhaps because its reads were inconsistent. */
const refusalCodes: ReadonlySet<ErrorCode> = new Set<ErrorCode>([
  'KV_INVALID',
  'KV_TOO_LARGE',
  'KV_FORBIDDEN',
  'KV_WRONG_TYPE',
  'KV_EXPIRED',
]);

export async function transact<V, T>(
  scope: Scope<V>,
  body: TransactionFunction<V, T>,
  options: TransactOptions,
  guard?: Guard,
): Promise<T> {
  const usage = "transact(async (tx) => tx.put('b', await tx.get('a')), { timeoutMs: 1000 })";
  checkArgument('the first argument', body, functionRule, usage);
  checkOptions(options, transactRules, usage);
  const call = new TransactCall(scope, body, { ...options }, guard);
  return retryOnConflict({
    client: scope.client,
    signal: options.signal,
    knownKeys: [],
    waitUntilMs: call.deadlineMs,
    attemptsMax: options.attemptsMax ?? Infinity,
    runAttempt: (mustGiveWay) => call.runAttempt(mustGiveWay),
  });
}

class TransactCall<V, T> {
  /** No run starts or continues after this monotonic time. */
  readonly deadlineMs: number;
  private readonly scope: Scope<V>;
  private readonly body: TransactionFunction<V, T>;
  private readonly options: TransactOptions;
  private readonly guard: Guard | undefined;
  private readonly clock: Clock;
  private readonly timeoutMs: number;
  private readonly lastSeen = new Map<string, KeyValueMessage>();
  private conflictCount = 0;
  private conflictKeys: readonly string[] = [];

  constructor(
    scope: Scope<V>,
    body: TransactionFunction<V, T>,
    options: TransactOptions,
    guard: Guard | undefined,
  ) {
    this.scope = scope;
    this.body = body;
    this.options = options;
    this.guard = guard;
    this.clock = findClock(scope.client);
    this.timeoutMs = options.timeoutMs ?? scope.client.timeoutMs;
    this.deadlineMs = this.clock.monotonicMs() + this.timeoutMs;
  }

  async runAttempt(mustGiveWay: MustGiveWay): Promise<AttemptResult<T>> {
    if (this.conflictCount > 0 && this.remainingMs <= 0) throw this.deadlineError();
    const { scope, lastSeen } = this;
    const createOptions = (): OperationOptions => this.createOptions();
    const workspace = new Workspace({ client: scope.client, lastSeen, createOptions });
    let ending = await this.supervise(workspace).finally(() => workspace.end());
    if (ending.kind === 'returned' && !mustGiveWay(workspace.contendedKeys))
      try {
        if (await this.commit(workspace)) return { kind: 'done', value: ending.value };
      } catch (error) {
        if (!isUnapplied(error) || !refusalCodes.has(error.code)) throw error;
        ending = { kind: 'threw', error };
      }
    if (ending.kind === 'threw') {
      const { failure } = workspace;
      if (failure !== undefined && isTransientError(failure)) throw failure;
      if (await this.validate(workspace)) throw failure ?? ending.error;
    }
    const { readKeys, contendedKeys } = workspace;
    this.conflictCount++;
    this.conflictKeys = readKeys;
    return { kind: 'conflict', readKeys, contendedKeys };
  }

  private get remainingMs(): number {
    return this.deadlineMs - this.clock.monotonicMs();
  }

  /** A late request may outlast the deadline, which would otherwise cut off commits and make their outcome unknown. */
  private createOptions(): OperationOptions {
    const timeoutMs = Math.max(this.remainingMs, Math.min(this.timeoutMs, firstAttemptMs));
    return toOperationOptions(this.scope, { ...this.options, timeoutMs });
  }

  /** Runs the function, and abandons it at the deadline, at the signal, or when its reads are outdated. */
  private async supervise(workspace: Workspace): Promise<RunEnding<T>> {
    const running = this.runBody(workspace);
    for (;;) {
      const ending = await this.waitFor(running, Math.min(validationIntervalMs, this.remainingMs));
      if (this.options.signal?.aborted === true)
        throw nameKeys(cancelledError('notApplied'), workspace.readKeys);
      if (ending !== undefined) return ending;
      if (this.remainingMs <= 0) {
        workspace.end();
        // If the function waits for a read, that read's error says more than the deadline.
        await workspace.settleReads();
        const { failure } = workspace;
        throw failure !== undefined && isTransientError(failure) ? failure : this.deadlineError();
      }
      if (!(await this.validate(workspace))) return { kind: 'outdated' };
    }
  }

  private async runBody(workspace: Workspace): Promise<RunEnding<T>> {
    const { body } = this;
    try {
      const value = await body(createTransactionView(this.scope, workspace));
      await workspace.checkComplete();
      return { kind: 'returned', value };
    } catch (error) {
      return { kind: 'threw', error };
    }
  }

  /** Returns undefined if `waitMs` passes or the signal aborts before the run ends. */
  private waitFor(
    running: Promise<RunEnding<T>>,
    waitMs: number,
  ): Promise<RunEnding<T> | undefined> {
    const { signal } = this.options;
    return new Promise((resolve) => {
      const stop = (ending?: RunEnding<T>): void => {
        cancelTimer();
        unwatchAbort(signal, stop);
        resolve(ending);
      };
      const cancelTimer = this.clock.after(Math.max(0, waitMs), stop);
      watchAbort(signal, stop);
      if (signal?.aborted === true) stop();
      void running.then(stop);
    });
  }

  /** Applies the writes, and returns false after a conflict. */
  private async commit(workspace: Workspace): Promise<boolean> {
    const { writtenKeys } = workspace;
    if (writtenKeys.length === 0) return this.validate(workspace);
    try {
      const then = await workspace.listOperations();
      if (await this.sendWrites(this.listCompares(workspace), then)) return true;
    } catch (error) {
      throw isUnapplied(error) && error.code === 'KV_EXPIRED'
        ? error
        : nameKeys(error, writtenKeys);
    }
    await this.checkGuard();
    return false;
  }

  private async sendWrites(compare: CompareMessage[], then: OperationMessage[]): Promise<boolean> {
    try {
      return (await this.scope.client.txn({ compare, then }, this.createOptions())).succeeded;
    } catch (error) {
      return recoverWriteResult(error).succeeded;
    }
  }

  /** Returns whether all reads have held at one instant, without writing. */
  private async validate(workspace: Workspace): Promise<boolean> {
    const { readKeys } = workspace;
    const compare = this.listCompares(workspace);
    const [first] = compare;
    // A lone read is linearizable by itself.
    if (first === undefined || (readKeys.length === 1 && this.guard === undefined)) return true;
    try {
      // With a get, a node executes the Txn as a read, which needs no log entry.
      const request = { compare, else: [{ get: { key: first.key } }] };
      if ((await this.scope.client.txn(request, this.createOptions())).succeeded) return true;
    } catch (reason) {
      const { message, fields } = asKvError(reason);
      const text = `nothing was written, and the reads could not be validated: ${message}`;
      throw nameKeys(new KvError(text, { ...fields, outcome: 'notApplied' }), readKeys);
    }
    await this.checkGuard();
    return false;
  }

  private listCompares(workspace: Workspace): CompareMessage[] {
    return [...workspace.listCompares(), ...(this.guard ? [this.guard.compare] : [])];
  }

  /** Throws if the lock is lost. A lost lock never returns, so one that is held now was held when the Txn failed. */
  private async checkGuard(): Promise<void> {
    if (this.guard === undefined) return;
    const { key, revision } = this.guard.compare;
    const request = { key, level: ReadLevel.LINEARIZABLE };
    const { kv } = await this.scope.client.get(request, this.createOptions());
    if (kv?.revision !== revision) throw this.guard.onLost();
  }

  private deadlineError(): KvError {
    const reason =
      this.conflictCount === 0
        ? 'its function has not returned'
        : `other writers defeated ${this.conflictCount} runs, the last of which read the ${describeKeys(this.conflictKeys)}`;
    return notAppliedError(
      'KV_DEADLINE',
      `the transaction did not commit within ${this.timeoutMs} ms, because ${reason}: try again, or raise timeoutMs`,
    );
  }
}

function isUnapplied(error: unknown): error is KvError {
  return error instanceof KvError && error.outcome === 'notApplied';
}
