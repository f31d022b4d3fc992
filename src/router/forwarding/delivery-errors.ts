/** Builds the errors that `Router` returns when it cannot deliver a request. */
import { KvError, messageOf, notAppliedError, unknownOutcomeError } from '../../runtime/errors.js';
import { GrpcStatus, toGrpcStatus, toKvError } from '../../wire/status.js';

/**
 * Builds the error for an undecodable reply to a forwarded request. The outcome is unknown, because
 * the reply may come either from an unrelated server at that address or from a leader that applied
 * the write.
 */
export function unreadableReplyError(cause: unknown): KvError {
  const why = messageOf(cause);
  const text = `the reply from the leader's address cannot be read: ${why}`;
  return unknownOutcomeError(text, { cause });
}

/**
 * Builds KV_UNAVAILABLE for a shard without a leader, keeping the routing hints of the original
 * error.
 */
export function noLeaderError({ fields }: Pick<KvError, 'fields'>): KvError {
  return new KvError(
    'the shard has no leader: an election is running, or a majority of its nodes is unreachable',
    { ...fields, code: 'KV_UNAVAILABLE', outcome: 'notApplied', retryAfterMs: 100 },
  );
}

/** Builds a redirect to the leader, or `noLeaderError` if the leader or its address is unknown. */
export function notLeaderError(node: number | undefined, address: string | undefined): KvError {
  if (node === undefined || address === undefined)
    return noLeaderError({ fields: { code: 'KV_UNAVAILABLE', outcome: 'notApplied' } });
  return notAppliedError(
    'KV_NOT_LEADER',
    `this node does not lead the shard: ask node ${node} at ${address}`,
    { leaderNode: node, leaderAddress: address },
  );
}

/**
 * Returns true if another replica would not answer better: the slot is locked or migrating, or the
 * leader rejected a write because of the key's value or the write's session.
 */
export function isLeadersAnswer({ code }: KvError): boolean {
  if (code === 'KV_MOVING') return true;
  const status = toGrpcStatus(code);
  return status === GrpcStatus.FAILED_PRECONDITION || status === GrpcStatus.OUT_OF_RANGE;
}

/** Returns true if a request was refused by a queue that will soon have room again. */
export function isQueueFull({ code, outcome, fields }: KvError): boolean {
  return code === 'KV_OVERLOADED' && outcome === 'notApplied' && (fields.retryAfterMs ?? 0) > 0;
}

/** Returns true if a request may have taken effect, but its reply has not arrived. */
export function isReplyLost(cause: unknown): boolean {
  const { code, outcome } = toKvError(cause);
  return outcome === 'unknown' && (code === 'KV_UNKNOWN_OUTCOME' || code === 'KV_DEADLINE');
}
