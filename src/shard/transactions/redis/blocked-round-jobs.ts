/**
 * Blocking commands whose keys lie in several slots.
 *
 * Such a job runs once in a round. If it finds nothing, it waits at its coordinator without any
 * reservation, and one `Await` call per key reports a change. That wakes only the key's first waiter.
 * Each run then wakes one further waiter for each element that remains. For example, if 50 workers wait
 * and three elements are pushed, one worker runs in the next round, and two in the round after it.
 *
 * Only a round removes elements, so a lost or spurious wakeup costs time, but never an element.
 */
import { toMapKey } from '../../../runtime/bytes.js';
import type { Clock } from '../../../runtime/clock.js';
import { asError } from '../../../runtime/errors.js';
import { sleep } from '../../../runtime/waits.js';
import { Call } from '../../base/call.js';
import type { AwaitRequest, TransactionCalls, TransactionLink } from '../calls.js';
import type { TransactionKeyspace } from '../../values/keyspace.js';
import { type Value, isString } from '../../values/value.js';
import {
  BlockedJobs,
  getBlockedSinceMs,
  waitCancelledError,
  type BlockingOptions,
} from '../../executor/blocked-jobs.js';
import type { Job } from '../../executor/job.js';

/** Executes a job in a round, and settles once the round is validated. */
export type RunInRound = <T>(job: Job<T>, call: Call) => Promise<T>;

interface Waiter extends Job<unknown> {
  readonly blocking: BlockingOptions<unknown>;
  readonly startedAtMs: number;
  readonly call: Call;
  readonly runInRound: RunInRound;
  readonly resolve: (result: unknown) => void;
  readonly reject: (error: Error) => void;
  /** The result of a run that found nothing, which is also the result on timeout. */
  emptyResult?: unknown;
  /** True once the waiter has let earlier ones go first. It does so only once. */
  hasYielded?: boolean;
}

/** The state of one of a waiter's keys after the waiter has run. */
interface Observation {
  readonly key: Uint8Array;
  /** The key's revision: 0 if it is absent, or -1 if the round has changed it. */
  readonly revision: number;
  /** The blocked waiters that the value can serve, in arrival order. */
  readonly ready: readonly Waiter[];
}

/** An `Await` call is repeated after this time, while its key has waiters. */
const awaitTimeoutMs = 4000;
/** The pause after a failed `Await` call, which keeps a lasting failure from causing a busy loop. */
const awaitRetryMs = 50;

export class BlockedRoundJobs {
  private readonly clock: Clock;
  private readonly awaitChange: TransactionCalls['awaitChange'];
  private readonly blocked: BlockedJobs<Waiter>;
  /** The waiters that were blocked, and now run or are queued for a round. */
  private readonly woken = new Set<Waiter>();
  /** Has `revision:key` for each `Await` call in flight, so that the same call is not sent twice. */
  private readonly awaited = new Set<string>();

  /** `awaitChange` calls the leader of the key's shard. */
  constructor(clock: Clock, awaitChange: TransactionCalls['awaitChange']) {
    this.clock = clock;
    this.awaitChange = awaitChange;
    this.blocked = new BlockedJobs(clock);
  }

  /** Runs a job and, if it is a blocking one, repeats it until it has a result or times out. */
  execute<T>(job: Job<T>, call: Call, runInRound: RunInRound): Promise<T> {
    const { blocking } = job;
    if (blocking === undefined) return runInRound(job, call);
    return new Promise<unknown>((resolve, reject) => {
      const startedAtMs = this.clock.monotonicMs();
      void this.run({ ...job, blocking, startedAtMs, call, runInRound, resolve, reject });
    }) as Promise<T>;
  }

  /** Runs a waiter in a round. It is not blocked meanwhile, so it cannot time out. */
  private async run(waiter: Waiter): Promise<void> {
    const { blocking, call } = waiter;
    const isEmpty = (result: unknown): boolean => result === undefined || blocking.isEmpty(result);
    let observations: readonly Observation[] | undefined;
    let mayRun = false;
    // If the last attempt skipped the command, its messages are from an aborted attempt.
    const onCommitted: Waiter['onCommitted'] = (position) => {
      if (mayRun) waiter.onCommitted?.(position);
    };
    const execute = async (keyspace: TransactionKeyspace): Promise<unknown> => {
      mayRun = await this.shouldExecute(waiter, keyspace);
      const result = mayRun ? await waiter.execute(keyspace) : undefined;
      observations = await this.observe(waiter, keyspace);
      return result;
    };
    let mustRunAgain = false;
    try {
      const job = { ...waiter, execute, onCommitted, blocking: { ...blocking, isEmpty } };
      const result = await waiter.runInRound(job, new BlockingCall(call, blocking.signal));
      if (isEmpty(result)) mustRunAgain = !this.block(waiter, result);
      else waiter.resolve(result);
    } catch (error) {
      observations = undefined;
      waiter.reject(asError(error));
    }
    this.woken.delete(waiter);
    // A waiter that failed or never ran passes its wakeup on to the next one.
    if (observations === undefined) for (const key of blocking.keys) this.wakeFirst(key);
    else for (const observation of observations) this.wakeOrAwait(observation);
    if (mustRunAgain) void this.run(waiter);
  }

  /** Blocks a waiter whose run had no result. Returns false if it has only let others go first. */
  private block(waiter: Waiter, result: unknown): boolean {
    waiter.call.markNotApplied();
    waiter.emptyResult ??= result;
    if (waiter.blocking.signal?.aborted === true) waiter.reject(waitCancelledError());
    else if (waiter.emptyResult === undefined) {
      waiter.hasYielded = true;
      return false;
    } else {
      this.blocked.add(waiter, waiter.emptyResult);
      this.blocked.startTimeouts([waiter]);
    }
    return true;
  }

  /**
   * Returns whether a waiter's command should run. A new waiter must not take an element that is due to
   * an earlier one. A woken waiter ignores a value of another type, for which its command would fail.
   */
  private async shouldExecute(waiter: Waiter, keyspace: TransactionKeyspace): Promise<boolean> {
    const isWoken = waiter.emptyResult !== undefined;
    if (!isWoken && waiter.hasYielded === true) return true;
    for (const key of waiter.blocking.keys) {
      const value = findValue(keyspace, key);
      if (isWoken) {
        if (await this.blocked.shouldWake(waiter, key, value)) return true;
      } else if (await this.isOwedToEarlier(waiter, key, value)) return false;
    }
    return !isWoken;
  }

  /** Returns whether a value can serve an earlier waiter, which is blocked or already woken. */
  private async isOwedToEarlier(
    waiter: Waiter,
    key: Uint8Array,
    value: Value | undefined,
  ): Promise<boolean> {
    const isEarlier = (other: Waiter): boolean =>
      getBlockedSinceMs(other) <= getBlockedSinceMs(waiter);
    if ((await this.listReady(key, value, 1)).some(isEarlier)) return true;
    if (value === undefined) return false;
    const isKey = (other: Uint8Array): boolean => Buffer.compare(other, key) === 0;
    return [...this.woken].some((other) => isEarlier(other) && other.blocking.keys.some(isKey));
  }

  private async observe(waiter: Waiter, keyspace: TransactionKeyspace): Promise<Observation[]> {
    const observations: Observation[] = [];
    for (const key of waiter.blocking.keys) {
      const value = findValue(keyspace, key);
      const revision = keyspace.getType(key) === undefined ? 0 : keyspace.getRevision(key);
      // One entry of a stream can serve any number of readers.
      const isPopped = value !== undefined && !isString(value) && value.type !== 'stream';
      const ready = await this.listReady(key, value, isPopped ? value.size : Infinity);
      observations.push({ key, revision, ready });
    }
    return observations;
  }

  private async listReady(
    key: Uint8Array,
    value: Value | undefined,
    countMax: number,
  ): Promise<readonly Waiter[]> {
    const ready: Waiter[] = [];
    for (const waiter of this.blocked.listBlockedOn(key)) {
      if (ready.length >= countMax) break;
      if (value === undefined && waiter.blocking.isReady === undefined) continue;
      if (await this.blocked.shouldWake(waiter, key, value)) ready.push(waiter);
    }
    return ready;
  }

  /** Makes sure that a key with blocked waiters has a running waiter, or an `Await` call. */
  private wakeOrAwait({ key, revision, ready }: Observation): void {
    for (const waiter of ready) this.wake(waiter);
    if (ready.some((waiter) => this.woken.has(waiter))) return;
    if (ready.length > 0 || revision < 0) this.wakeFirst(key);
    else void this.wakeOnChange({ key, revision, timeoutMs: awaitTimeoutMs });
  }

  private async wakeOnChange(request: AwaitRequest): Promise<void> {
    const { key, revision } = request;
    const name = `${revision}:${toMapKey(key)}`;
    if (this.awaited.has(name)) return;
    this.awaited.add(name);
    try {
      while (this.blocked.listBlockedOn(key).length > 0)
        if ((await this.awaitChange(request)) === 'changed') break;
    } catch {
      // If the failure persists, the waiter's round meets it too, and reports it.
      await sleep(this.clock, awaitRetryMs);
    }
    this.awaited.delete(name);
    this.wakeFirst(key);
  }

  private wakeFirst(key: Uint8Array): void {
    const [first] = this.blocked.listBlockedOn(key);
    if (first !== undefined) this.wake(first);
  }

  private wake(waiter: Waiter): void {
    if (!this.blocked.delete(waiter)) return;
    this.woken.add(waiter);
    void this.run(waiter);
  }
}

/** Sends `Await` to the leader of the key's shard. Rejects with KvError. */
export function awaitChangeAtOwner(
  link: TransactionLink,
  request: AwaitRequest,
): ReturnType<TransactionCalls['awaitChange']> {
  const owner = link.locate(request.key);
  return owner ? link.leaderOf(owner.shard).awaitChange(request) : Promise.resolve('changed');
}

function findValue(keyspace: TransactionKeyspace, key: Uint8Array): Value | undefined {
  return keyspace.getType(key) === 'lease' ? undefined : keyspace.get(key);
}

/**
 * A call that also counts as ended when its client stops waiting, so that its round does not commit it.
 * Rounds read `ended` for that, because the listeners of `onEnded` are not called.
 */
class BlockingCall extends Call {
  private readonly call: Call;
  private readonly signal: AbortSignal | undefined;

  constructor(call: Call, signal: AbortSignal | undefined) {
    super(call.deadlineMs, call);
    this.call = call;
    this.signal = signal;
  }

  override get ended(): boolean {
    return super.ended || this.signal?.aborted === true;
  }

  /** All runs of a command share the outcome of its call. */
  override get mayHaveApplied(): boolean {
    return this.call.mayHaveApplied;
  }

  override markMayHaveApplied(): void {
    this.call.markMayHaveApplied();
  }

  override markNotApplied(): void {
    this.call.markNotApplied();
  }
}
