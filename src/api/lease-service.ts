/**
 * Implements KV.Renew and KV.ShowLease. Each renewal is a write of its own, so it is routed and
 * retried like any other. The shard's leader combines those of one event-loop tick into one entry.
 */
import type { RenewResult } from '../../proto/coordination-messages.js';
import type { ApiLimits } from '../config/limits.js';
import { invalid, KvError } from '../errors.js';
import type { Clock } from '../observe/clock.js';
import { missingResultError, overLimitError, parseLeaseId } from '../router/convert.js';
import type { Dispatch, RequestContext } from '../router/dispatch.js';
import { buildForwardedLeaseRead } from '../router/forwarded-request.js';
import { toRejectionError } from '../router/rejections.js';
import { decodeToken } from '../router/session-token.js';
import type { CallContext, UnaryDone, UnaryMethods } from '../router/unary.js';
import type { LeaseId } from '../shard/apply/command.js';
import { readLeaseInRound } from '../shard/txn-executor/txn-executor.js';
import { rpc } from '../wire/rpc.js';
import { toErrorDetail, toKvError } from '../wire/status.js';
import { catchErrors, decodeRequest } from './kv-service.js';
import { readRequestOptions } from './request-header.js';

/**
 * The part of its time after which a renewal of several leases is answered at the latest. One
 * silent shard then cannot hide the results of the others.
 */
const waitShareMax = 0.9;

export interface LeaseServiceOptions {
  readonly dispatch: Dispatch;
  readonly limits: ApiLimits;
  readonly clock: Clock;
}

export class LeaseService {
  private readonly options: LeaseServiceOptions;

  constructor(options: LeaseServiceOptions) {
    this.options = options;
  }

  get unaryMethods(): UnaryMethods {
    return new Map([
      [rpc.renew.path, this.handleRenew],
      [rpc.showLease.path, this.handleShow],
    ]);
  }

  private readonly handleShow = catchErrors((bytes, call, done) => {
    const { dispatch, limits } = this.options;
    const request = decodeRequest(rpc.showLease, bytes);
    const lease = parseLeaseId(request.lease, limits);
    call.access?.requireKey('read', lease.key);
    decodeToken(request.header, dispatch.clusterId);
    dispatch.requireLeases();
    const destination = dispatch.findDestination(lease.key);
    dispatch.coordinate(
      {
        ...readRequestOptions(request.header, call),
        destination,
        run: (runner) => readLeaseInRound(runner, lease, call),
        isRead: true,
        buildForwarded: (context) => buildForwardedLeaseRead(lease, context),
      },
      (error, found) => {
        if (found === undefined) {
          done(
            dispatch.addOwnerHint(error ?? toRejectionError('leaseGone'), destination),
            undefined,
          );
          return;
        }
        const header = { mapVersion: dispatch.mapVersion(), logTimeMs: 0 };
        const keys = found.keys.filter((key) => call.access?.covers('read', key) ?? true);
        done(undefined, rpc.showLease.reply.encode({ header, ttlMs: found.ttlMs, keys }));
      },
    );
  });

  private readonly handleRenew = catchErrors((bytes, call, done) => {
    const { dispatch, limits } = this.options;
    const { header, leases = [] } = decodeRequest(rpc.renew, bytes);
    if (leases.length === 0) throw invalid('leases is empty: name at least one lease');
    if (leases.length > limits.batchLengthMax)
      throw overLimitError('number of leases', leases.length, limits.batchLengthMax);
    decodeToken(header, dispatch.clusterId);
    dispatch.requireLeases();
    const context = readRequestOptions(header, call);
    const [first] = leases;
    if (!call.forwarded || first === undefined || leases.length > 1) {
      this.renewAll(leases, context, done);
      return;
    }
    // The forwarding node retries only if the whole RPC fails (rule D41).
    this.renewOne(first, context, (result) => {
      if (result instanceof KvError) done(result, undefined);
      else done(undefined, this.encodeReply([{ ttlMs: result }]));
    });
  });

  private renewAll(leases: readonly LeaseId[], context: RequestContext, done: UnaryDone): void {
    const { clock } = this.options;
    const { call } = context;
    const results: (RenewResult | undefined)[] = leases.map(() => undefined);
    let pendingCount = leases.length;
    const reply = (): void => {
      pendingCount = 0;
      cancelTimer();
      const all = results.map((each) => each ?? { error: toErrorDetail(noAnswerError()) });
      done(undefined, this.encodeReply(all));
    };
    const cancelTimer = clock.after((call.deadlineMs - clock.monotonicMs()) * waitShareMax, reply);
    call.mayHaveApplied = true;
    for (const [n, lease] of leases.entries())
      this.renewOne(lease, { ...context, call: createOwnCall(call) }, (result) => {
        if (pendingCount === 0) return;
        results[n] =
          result instanceof KvError ? { error: toErrorDetail(result) } : { ttlMs: result };
        if (--pendingCount === 0) reply();
      });
  }

  /** Calls `done` exactly once, with the lease's TTL or an error. */
  private renewOne(
    id: LeaseId,
    context: RequestContext,
    done: (result: number | KvError) => void,
  ): void {
    const { dispatch, limits } = this.options;
    let lease: LeaseId;
    try {
      lease = parseLeaseId(id, limits);
      context.call.access?.requireKey('write', lease.key);
    } catch (error) {
      done(toKvError(error));
      return;
    }
    const destination = dispatch.findDestination(lease.key);
    const writes = [{ operation: { kind: 'renew', ...lease }, session: undefined } as const];
    dispatch.write({ ...context, destination, writes }, (error, written) => {
      const result = written?.results[0];
      const failed = result?.kind === 'failed' ? result.error : error;
      if (result?.kind === 'renew') done(result.ttlMs);
      else done(dispatch.addOwnerHint(failed ?? missingResultError(), destination));
    });
  }

  private encodeReply(results: RenewResult[]): Uint8Array {
    const header = { mapVersion: this.options.dispatch.mapVersion(), logTimeMs: 0 };
    return rpc.renew.reply.encode({ header, results });
  }
}

/** Gives one lease a context of its own, because each has its own outcome (rule D04). */
function createOwnCall(call: CallContext): CallContext {
  return {
    deadlineMs: call.deadlineMs,
    forwarded: call.forwarded,
    access: call.access,
    mayHaveApplied: false,
    get ended() {
      return call.ended;
    },
  };
}

function noAnswerError(): KvError {
  return new KvError("the lease's shard did not answer in time: renew it again", {
    code: 'KV_DEADLINE',
    outcome: 'unknown',
  });
}
