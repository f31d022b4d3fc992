/** Builds the errors that a shard returns, each with its code, outcome and remedy. */
import {
  invalid,
  notAppliedError,
  overloadedError,
  tooLargeError,
  unavailableError,
  unknownOutcomeError,
  type KvError,
} from '../../runtime/errors.js';
import type { ProposeOutcome, ReadOutcome } from '../../group/group.js';
import { unreadableError } from '../../group/read-failures.js';
import { isPin } from '../../slots/pins.js';
import type { Slot } from '../../slots/slot.js';
import type { CommandResult, Session } from '../apply/command.js';
import { findNewOwner, isMoving, type SlotState } from '../migration/slot-state.js';

/** The maximum time by which a session's `notAfterMs` may be ahead of log time. */
export const sessionDeadlineMsMax = 60_000;
const retryAfterMs = 50;
/** The retry delay for a migrating slot, which stays frozen for about 50 ms. */
export const movingRetryMs = 20;

/**
 * Builds the error for a slot that is migrating or belongs to another shard. It names the new owner
 * if known.
 */
export function notServedError(state: SlotState, slot: Slot): KvError {
  const pin = isPin(slot) ? { pinSlot: slot } : {};
  if (isMoving(state)) {
    return notAppliedError(
      'KV_MOVING',
      'the slot of this key is moving to another shard: try again',
      { retryAfterMs: movingRetryMs, ...pin },
    );
  }
  const shardId = findNewOwner(state);
  const remedy =
    shardId === undefined
      ? 'if this persists, a restore may be incomplete, which `quorate cluster status` shows'
      : 'ask its owner';
  return notAppliedError(
    'KV_WRONG_SHARD',
    `this shard does not own the slot of this key: ${remedy}`,
    { ...(shardId === undefined ? {} : { shardId, slotEpoch: state.epoch }), ...pin },
  );
}

/**
 * Builds the error for a key that changed its slot during a read. That happens when an operator
 * pins the key, which gives it a slot of its own, or removes the pin.
 */
export function keyMovedError(): KvError {
  return notAppliedError('KV_MOVING', 'the key moved to another slot during the read: try again', {
    retryAfterMs: movingRetryMs,
  });
}

/** Builds the error for a slot that a transaction has locked for longer than usual. */
export function slotLockedError(coordinator: number): KvError {
  return notAppliedError(
    'KV_MOVING',
    `the slot of this key is locked by a transaction that shard ${coordinator} coordinates: try again, ` +
      'and check that this shard has a leader (quorate cluster check)',
    { retryAfterMs: movingRetryMs },
  );
}

/** Builds the error for a slot that a slow command, script or transaction is working on. */
export function slotInUseError(): KvError {
  return notAppliedError(
    'KV_MOVING',
    'the slot of this key is in use by a slow command or transaction: try again',
    { retryAfterMs: movingRetryMs },
  );
}

/** A follower's answer to a read of a locked slot. `Router` then passes the read to the leader. */
export const lockedAtFollowerError = notAppliedError(
  'KV_NOT_LEADER',
  'a transaction has locked the slot of this key, so only the leader of the shard can read it',
);

export const closedText =
  'this cluster is closed for a planned promotion of its standby, and serves no keys: ' +
  'connect to the promoted cluster, or run quorate standby reopen';

/** Clients retry this error, and so continue by themselves if the cluster is reopened. */
export function closedError(): KvError {
  return unavailableError(closedText, { retryAfterMs: 500 });
}

export function notBootstrappedError(): KvError {
  return unavailableError('the shard is still being created: try again', { retryAfterMs });
}

export function sessionDeadlineError(session: Session, logTimeMs: number): KvError {
  return invalid(
    `session.not_after_ms lies ${session.notAfterMs - logTimeMs} ms ahead of the server, the limit is ` +
      `${sessionDeadlineMsMax}: nothing was applied; use the log time of this shard, and check the clocks of the nodes`,
    { limit: sessionDeadlineMsMax, size: session.notAfterMs - logTimeMs },
  );
}

export function notLeadingError(): KvError {
  return writeError({ kind: 'notApplied', reason: 'notLeader' });
}

export function writeError(
  outcome: Exclude<ProposeOutcome<CommandResult>, { kind: 'applied' }>,
): KvError {
  if (outcome.kind === 'unknown') {
    return unknownOutcomeError(
      'leadership was lost while the write was under way: it may have been applied; retry with the same session, or read',
    );
  }
  switch (outcome.reason) {
    case 'overloaded':
      return overloadedError(
        'too many writes are under way on this node: nothing was applied, try again later',
        { retryAfterMs },
      );
    case 'unreadable':
      return unreadableError();
    case 'tooLarge':
      return tooLargeError('the write is larger than the limit of a log entry: send less at once');
    default:
      return unavailableError(
        'this node knows no leader of the shard: nothing was applied, try again',
        { retryAfterMs },
      );
  }
}

/** Builds the error for a read that finds too many keys waiting for a slow disk. */
export function diskBacklogError(keysMax: number): KvError {
  return overloadedError(
    `reads of more than ${keysMax} keys of this shard are waiting for the disk: try again later, ` +
      'read fewer keys at once, or raise --engine-memory-mib',
    { retryAfterMs },
  );
}

/**
 * Builds the error for a failed read. `leaseLost` means that the leader's read lease expired during the
 * read.
 */
export function readError(
  reason: Extract<ReadOutcome, { kind: 'notReady' }>['reason'] | 'leaseLost',
): KvError {
  if (reason === 'overloaded') {
    return overloadedError('too many reads are under way on this node: try again later', {
      retryAfterMs,
    });
  }
  const messages = {
    restoring: 'this replica is being rebuilt from a snapshot: ask another node',
    leaseLost: 'the lease of the leader ended during the read: try again',
  } as const;
  const message =
    reason === 'restoring' || reason === 'leaseLost'
      ? messages[reason]
      : 'no leader or no quorum could be reached: try again';
  return unavailableError(message, { retryAfterMs });
}

export function diskFullError(): KvError {
  return notAppliedError(
    'KV_DISK_FULL',
    'the disks of most replicas of the shard are nearly full: writes are refused, reads and deletes still work; ' +
      'free space in the data directories of their nodes, or lower --disk-reserve-mib',
    { retryAfterMs: 1000 },
  );
}

/**
 * Recognizes `slotInUseError`, also from another node. The slot's holder is making progress, so a retry
 * will eventually succeed.
 */
export function isSlotInUse({ code, message }: KvError): boolean {
  return code === 'KV_MOVING' && message.includes('is in use by');
}

export function crossSlotError(): KvError {
  return invalid(
    'the keys lie in more than one slot: give them the same {tag}, and pin all of them or none',
  );
}

/** Also recognizes the error of another node, which has no code of its own. */
export function isCrossSlotError({ code, message }: KvError): boolean {
  return code === 'KV_INVALID' && message.startsWith('the keys lie in more than one slot');
}

export const wrongTypeText =
  'the key holds a collection of a Redis client, not a string: use a Redis command, or delete it';

export function wrongTypeError(type: string): KvError {
  const message = type === 'lease' ? 'the key holds a lease, which has no value' : wrongTypeText;
  return notAppliedError('KV_WRONG_TYPE', message);
}

/** Builds the error for a value that was not read because it does not fit in the reply. */
export function replyFullError(bytes: number, bytesMax: number): KvError {
  return tooLargeError(
    `value not read: the reply would exceed its limit of ${bytesMax} bytes; read fewer values at once, or this one with Get`,
    { limit: bytesMax, size: bytes },
  );
}

/**
 * Builds the error for a session token that is still ahead after a ReadIndex round, so that no
 * replica can satisfy it.
 */
export function sessionTokenAheadError(): KvError {
  return notAppliedError(
    'KV_TOKEN_MISMATCH',
    'the session token may have seen writes that this cluster has lost in a restore or a forced ' +
      'recovery: start with a new token',
  );
}

export function abandonedError(): KvError {
  return notAppliedError('KV_DEADLINE', 'the request has timed out or was cancelled');
}
