/**
 * Repeats the calls of a restore beyond the client's timeout. A restore makes thousands of calls to
 * nodes that it keeps busy, so one of them may well miss its deadline, or meet an election. Every
 * call is idempotent, so it is repeated even if its outcome is unknown.
 *
 * For example, if a leader stalls for 15 s, a call fails after its 10 s, and succeeds when repeated.
 */
import { isTransientError } from '../../client/attempts.js';
import type { QuorateClient } from '../../client/index.js';
import { processClock, type Clock } from '../../runtime/clock.js';
import { KvError, unavailableError } from '../../runtime/errors.js';
import { retry } from '../../runtime/retry.js';

/** A call is not repeated once this much time has passed since its first attempt began. */
export const callRetryMsMax = 120_000;
const retryPauseMs = 1000;

export interface RetryOptions {
  readonly clock?: Pick<Clock, 'after' | 'monotonicMs'>;
  /** This replaces `callRetryMsMax`. */
  readonly retryMsMax?: number;
  /** This is called with a line for the operator when a call has failed for the first time. */
  readonly notify?: (line: string) => void;
}

export type RestoreClient = Pick<
  QuorateClient,
  'status' | 'topology' | 'rights' | 'changeCluster' | 'shardFigures' | 'stepMigration'
>;

/** Repeats an idempotent call after transient errors. At the limit, it rejects with the last one. */
export function retryCall<T>(
  call: () => Promise<T>,
  options: RetryOptions,
  mayRetry: (error: KvError) => boolean = () => true,
): Promise<T> {
  const { clock = processClock, retryMsMax = callRetryMsMax, notify } = options;
  const deadlineMs = clock.monotonicMs() + retryMsMax;
  return retry(clock, call, (error, failures) => {
    const isTransient = error instanceof KvError && isPassing(error) && mayRetry(error);
    if (!isTransient || clock.monotonicMs() >= deadlineMs) throw error;
    if (failures === 1) notify?.(`retrying for up to ${retryMsMax / 60_000} min: ${error.message}`);
    return retryPauseMs;
  });
}

/** Repeats a first call only if a node is slow, so that a wrong address is reported without delay. */
export function retryFirstCall<T>(call: () => Promise<T>, options: RetryOptions): Promise<T> {
  return retryCall(
    call,
    options,
    ({ code, fields }) => code !== 'KV_UNAVAILABLE' || fields.unreachable !== true,
  );
}

/** Waiting does not correct a wrong certificate, or the addresses of another cluster. */
function isPassing(error: KvError): boolean {
  return (
    isTransientError(error) && error.code !== 'KV_WRONG_CLUSTER' && error.fields.tlsFailed !== true
  );
}

/** Returns a client that repeats its calls. The cluster must exist. */
export function withCallRetries(client: RestoreClient, options: RetryOptions): RestoreClient {
  const topology: RestoreClient['topology'] = (...args) =>
    retryCall(async () => requireCreated(await client.topology(...args)), options);
  // A node that has not learned of the new cluster yet says that the shard does not exist. So a call
  // that is rejected as invalid gets one more chance, once the node knows the cluster.
  const callShard = <T>(call: () => Promise<T>): Promise<T> =>
    retryCall(call, options).catch(async (error: unknown) => {
      if (!(error instanceof KvError) || error.code !== 'KV_INVALID') throw error;
      await topology();
      return retryCall(call, options);
    });
  return {
    status: (...args) => retryCall(() => client.status(...args), options),
    topology,
    rights: (...args) => retryCall(() => client.rights(...args), options),
    changeCluster: (...args) => retryCall(() => client.changeCluster(...args), options),
    shardFigures: (...args) => callShard(() => client.shardFigures(...args)),
    stepMigration: (...args) => callShard(() => client.stepMigration(...args)),
  };
}

/**
 * Throws a transient error for the empty topology of a node that has not learned of the new cluster
 * yet. That topology has no shards, so a restore would import nothing and report success.
 */
export function requireCreated<T extends { readonly version: number }>(topology: T): T {
  if (topology.version > 0) return topology;
  throw unavailableError('the node has not learned of the new cluster yet');
}
