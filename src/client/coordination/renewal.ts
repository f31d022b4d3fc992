/**
 * Retries KV.Renew like any other write, although its errors can hide in a successful reply, where each lease has a
 * result of its own. A renewal therefore succeeds whenever a put would.
 */
import type { LeaseId, RenewReply, RenewResult } from '../../../proto/messages.js';
import type { KvError } from '../../runtime/errors.js';
import { rpc } from '../../wire/rpc.js';
import { detailToError, toErrorDetail } from '../../wire/status.js';
import { isTransientError } from '../attempts.js';
import type { RequestContext } from '../log-time.js';
import type { RetryingRpcCaller } from '../retried-calls.js';
import { asKvError } from '../unary-call.js';

/** Rejects if no lease has a final result by the deadline. Otherwise each of the others gets the last error. */
export async function renewLeases(
  calls: RetryingRpcCaller,
  leases: LeaseId[],
  context: RequestContext,
): Promise<RenewReply> {
  const reply = await calls.call(
    rpc.renew,
    { leases },
    {
      ...context,
      key: leases[0]?.key,
      // The leases may have different leaders, so the node forwards them instead of naming one.
      header: { redirect: false },
      validateReply: ({ results = [] }) => {
        if (results.length !== leases.length)
          return asKvError(new Error('a renewal lacks some results'));
        return results.every(findTransientError) ? findTransientError(results[0]) : undefined;
      },
    },
  );
  const { results = [] } = reply;
  const failed = leases.filter((_, index) => findTransientError(results[index]));
  if (failed.length === 0) return reply;
  // The recursion ends, because an accepted reply has settled at least one lease.
  const retried = await renewLeases(calls, failed, context).then(
    (next) => next.results ?? [],
    (reason: unknown) => failed.map(() => ({ ttlMs: 0, error: toErrorDetail(asKvError(reason)) })),
  );
  reply.results = results.map(
    (result) => (findTransientError(result) && retried.shift()) ?? result,
  );
  return reply;
}

function findTransientError(result: RenewResult | undefined): KvError | undefined {
  const error = result?.error ? detailToError(result.error) : undefined;
  return error && isTransientError(error) ? error : undefined;
}
