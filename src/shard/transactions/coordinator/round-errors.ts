/** Builds the errors with which a coordinator rejects jobs. None of them has applied anything. */
import type { GroupId } from '../../../../raft/index.js';
import { upgradeRemedy } from '../../../config/job-budget.js';
import { KvError } from '../../../runtime/errors.js';
import { movingRetryMs, writeError } from '../../base/shard-errors.js';

const retryAfterMs = 50;

export function notLeadingError(): KvError {
  return writeError({ kind: 'notApplied', reason: 'notLeader' });
}

export function callEndedError(): KvError {
  return new KvError('the request ended before its transaction was committed', {
    code: 'KV_CANCELLED',
    outcome: 'notApplied',
  });
}

export function jobTooLargeError(unit: string, size: number, limit: number): KvError {
  return new KvError(`the transaction reads more than ${limit} ${unit}: split it`, {
    code: 'KV_TOO_LARGE',
    outcome: 'notApplied',
    limit,
    size,
  });
}

export function needsLargeCommitsError(size: number, limit: number): KvError {
  return new KvError(`the transaction reads more than ${limit} keys: split it, ${upgradeRemedy}`, {
    code: 'KV_TOO_LARGE',
    outcome: 'notApplied',
    limit,
    size,
  });
}

export function tooManySlotsError(size: number, limit: number): KvError {
  return new KvError(
    `the transaction uses more than ${limit} slots, which the setting transactionSlotsMax forbids: split it, or use a hash tag`,
    { code: 'KV_TOO_LARGE', outcome: 'notApplied', limit, size },
  );
}

export function coordinatorFullError(shard: GroupId, what: string, limit: number): KvError {
  return new KvError(`shard ${shard} has ${limit} ${what}, which is its limit: try again later`, {
    code: 'KV_OVERLOADED',
    outcome: 'notApplied',
    limit,
    retryAfterMs,
  });
}

export function heavyLaneFullError(shard: GroupId): KvError {
  return new KvError(
    `the leader of shard ${shard} has too many large transactions to finish this one in time: try again later`,
    { code: 'KV_OVERLOADED', outcome: 'notApplied', retryAfterMs },
  );
}

export function slotBusyError(shard: GroupId, lockedBy: GroupId | undefined): KvError {
  const cause =
    lockedBy === undefined
      ? 'is held by another transaction, a migration or a backup'
      : `is locked by a transaction that shard ${lockedBy} coordinates`;
  return new KvError(`a slot of shard ${shard} ${cause}: try again`, {
    code: 'KV_MOVING',
    outcome: 'notApplied',
    retryAfterMs: movingRetryMs,
  });
}

export function participantUnavailableError(shard: GroupId): KvError {
  return new KvError(
    `shard ${shard} holds a key of the transaction, and has no leader that answers: try again`,
    { code: 'KV_UNAVAILABLE', outcome: 'notApplied', retryAfterMs },
  );
}

/**
 * Converts the error of a call to a participant into one for the client. It drops the routing hints,
 * which the client would apply to the job's first key. A lost call is `notApplied` as well, because
 * its round never commits.
 */
export function toJobError(shard: GroupId, { code, message, fields }: KvError): KvError {
  switch (code) {
    case 'KV_WRONG_SHARD':
    case 'KV_MOVING':
      return new KvError(`a slot of the transaction is moving from shard ${shard}: try again`, {
        code: 'KV_MOVING',
        outcome: 'notApplied',
        retryAfterMs: movingRetryMs,
      });
    case 'KV_NOT_LEADER':
    case 'KV_UNAVAILABLE':
    case 'KV_DEADLINE':
    case 'KV_CANCELLED':
    case 'KV_UNKNOWN_OUTCOME':
      return participantUnavailableError(shard);
    default:
      return new KvError(message, { ...fields, outcome: 'notApplied' });
  }
}
