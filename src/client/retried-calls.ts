/** Routes and retries unary RPCs. Every request that is not batched goes through this module. */
import type { ReplyHeader, RequestHeader } from '../../proto/messages.js';
import type { KvError } from '../runtime/errors.js';
import { pinSlotOr, type Slot } from '../slots/slot.js';
import { unwatchAbort, watchAbort } from './abort-watch.js';
import { Attempts } from './attempts.js';
import type { Clock } from '../runtime/clock.js';
import type { Connections } from './connections.js';
import type { Routes } from './routing/routes.js';
import { asKvError, callUnary, cancelledError } from './unary-call.js';
import type { RpcMethod } from '../../proto/rpc-method.js';
import { withFields } from '../wire/own-fields.js';

export interface RetriedCallOptions {
  /** The deadline for all attempts together, in milliseconds since 1970. */
  readonly deadline: number;
  readonly signal?: AbortSignal | undefined;
  /**
   * Routes the request to the leader of this key's shard, unless `anyReplica` is set. Without a key
   * or slot, any node is used.
   */
  readonly key?: Uint8Array | undefined;
  /** Routes a request that has no key by this slot. */
  readonly slot?: Slot | undefined;
  readonly isRead?: boolean;
  /**
   * Marks a request that is not idempotent, so that it is not retried after an unknown outcome. A timeout
   * makes it fail, so each attempt gets half of its total time. The other half is for another node,
   * in case the first one waits for a leader in vain.
   */
  readonly atMostOnce?: boolean;
  /** Lengthens the timeout of each attempt for a request that is known to be slow. */
  readonly attemptMsMin?: number;
  /**
   * Makes the request a long poll, with this timeout for each attempt. If the node answers
   * KV_DEADLINE, the request is repeated, and that does not count as a failure of the node.
   */
  readonly longPollMs?: number;
  /** Rejects at once with KV_OVERLOADED instead of retrying, for a caller that has a fallback. */
  readonly failsIfOverloaded?: boolean;
  /**
   * Spreads requests round-robin over the replicas of the slot's shard, or over all nodes if there
   * is no slot.
   */
  readonly anyReplica?: boolean;
  /** Header fields to send in addition to the routing fields. */
  readonly header?: RequestHeader | undefined;
}

interface ReplyCheck<Reply> {
  /** Returns an error if the reply is unacceptable, in which case another node is asked. */
  readonly validateReply?: (reply: Reply, endpoint: string) => KvError | undefined;
}

export class RetryingRpcCaller {
  private readonly connections: Connections;
  private readonly routes: Routes;

  constructor(connections: Connections, routes: Routes) {
    this.connections = connections;
    this.routes = routes;
  }

  /** Sends the request, and retries transient errors until the deadline. Rejects with KvError. */
  async call<Request extends object, Reply extends object>(
    method: RpcMethod<Request, Reply>,
    request: Request,
    options: RetriedCallOptions & ReplyCheck<Reply>,
  ): Promise<Reply> {
    const { clock, closed } = this.connections;
    const {
      deadline,
      signal,
      key,
      isRead = false,
      anyReplica = false,
      atMostOnce = false,
      attemptMsMin = atMostOnce ? Math.floor((deadline - clock.wallMs()) / 2) : 0,
      header: extraHeader,
    } = options;
    let { slot: hint } = options;
    const attempts = new Attempts(isRead, clock);
    for (;;) {
      const { routes } = this;
      const slot = hint ?? (key && routes.findSlot(key));
      const endpoint = anyReplica
        ? routes.pickReplicaEndpoint(slot)
        : routes.pickLeaderEndpoint(slot);
      const redirect = attempts.wantsRedirect && slot !== undefined && !anyReplica;
      // The encoder drops the header from request types that have no such field.
      const header = { ...routes.buildHeader(redirect), ...extraHeader };
      try {
        const reply = await callUnary(this.connections, method, withFields(request, { header }), {
          deadline,
          attemptMs: options.longPollMs ?? Math.max(attempts.timeoutMs, attemptMsMin),
          endpoint,
          signal,
        });
        const { header: replyHeader }: { header?: ReplyHeader | null } = reply;
        this.routes.onSuccess(endpoint, replyHeader?.mapVersion);
        const problem = options.validateReply?.(reply, endpoint);
        if (problem !== undefined) throw problem;
        return reply;
      } catch (reason) {
        const error = asKvError(reason);
        if (options.failsIfOverloaded === true && error.code === 'KV_OVERLOADED') throw error;
        const hasWaitEnded = error.code === 'KV_DEADLINE' && error.fields.unreachable !== true;
        if (options.longPollMs !== undefined && hasWaitEnded && clock.wallMs() < deadline) continue;
        const waitMs = attempts.recordFailure(endpoint, error, deadline);
        routes.onFailure(slot, endpoint, error);
        hint =
          (key === undefined ? findPinSlotInError(error) : routes.findSlotHint(key, error)) ??
          options.slot;
        const mustNotRetry = atMostOnce && error.outcome === 'unknown';
        if (waitMs === undefined || mustNotRetry) throw attempts.toFinalError(error);
        if (waitMs > 0) await sleepUnlessAborted(clock, waitMs, [signal, closed]);
        if (signal?.aborted === true) throw attempts.toFinalError(cancelledError(attempts.outcome));
      }
    }
  }
}

/**
 * Returns the pin (a dedicated slot for one key or prefix) that an error names. A scan gets such an
 * error if the first keys of its page are pinned.
 */
function findPinSlotInError({ fields: { pinSlot, shardId = 0 } }: KvError): Slot | undefined {
  return shardId > 0 ? pinSlotOr(pinSlot, undefined) : undefined;
}

/** Sleeps for `ms` milliseconds, or until one of the signals is aborted. */
export function sleepUnlessAborted(
  clock: Clock,
  ms: number,
  signals: readonly (AbortSignal | undefined)[],
): Promise<void> {
  return new Promise((resolve) => {
    const end = (): void => {
      cancelTimer();
      for (const signal of signals) unwatchAbort(signal, end);
      resolve();
    };
    const cancelTimer = clock.after(ms, end);
    for (const signal of signals) watchAbort(signal, end);
  });
}
