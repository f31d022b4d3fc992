/**
 * Validates incoming Raft messages. Malformed messages are dropped and counted, so remote input never
 * triggers an assertion.
 *
 * This is no defence against malicious members, which Raft does not tolerate (paper §2). It keeps a corrupted
 * or newer peer from crashing a healthy member. The rest of the core can then assume that the entries of an
 * append have consecutive indexes and non-decreasing terms, and that memberships can be decoded.
 */
import { decodeMembership, encodeMembership } from './membership.js';
import type { AppendRequest, Message, SnapshotRequest, VoteRequest } from './message.js';
import { EntryKind, type Entry, type LogIndex, type Term } from './types.js';

/**
 * The maximum length in characters of a read context, the id of a ReadIndex request. The driver
 * uses about 30. The limit bounds the memory of pending reads.
 */
const readContextLengthMax = 256;
/** The largest replica id, because ids are stored in 32 bits. */
const idMax = 0xffff_ffff;

const isNonNegativeInteger = (value: number): boolean => Number.isSafeInteger(value) && value >= 0;
const isValidId = (value: number): boolean =>
  isNonNegativeInteger(value) && value >= 1 && value <= idMax;
const isBoolean = (value: unknown): boolean => typeof value === 'boolean';

/** Checks an (index, term) pair. The term must be 0 if and only if the index is 0. */
function isValidEntryId(entryId: { readonly index: LogIndex; readonly term: Term }): boolean {
  return (
    isNonNegativeInteger(entryId.index) &&
    isNonNegativeInteger(entryId.term) &&
    (entryId.index === 0) === (entryId.term === 0)
  );
}

/** Returns true if a correct member could have sent this message. The cost is linear in its size. */
export function isWellFormed(message: Message): boolean {
  if (!isNonNegativeInteger(message.term) || !isValidId(message.from)) return false;
  // The only message that a replica sends to itself is its own vote, once that is durable.
  if (message.from === message.to && message.type !== 'voteReply') return false;
  switch (message.type) {
    case 'vote':
    case 'preVote':
      return isValidVoteRequest(message);
    case 'voteReply':
    case 'preVoteReply':
      return isBoolean(message.granted);
    case 'append':
      return isValidAppend(message);
    case 'appendReply':
      return (
        isNonNegativeInteger(message.index) &&
        isNonNegativeInteger(message.hintIndex) &&
        isNonNegativeInteger(message.hintTerm) &&
        isBoolean(message.rejected)
      );
    case 'heartbeat':
      return (
        isNonNegativeInteger(message.commit) &&
        isNonNegativeInteger(message.round) &&
        isBoolean(message.quiet)
      );
    case 'heartbeatReply':
      return isNonNegativeInteger(message.round);
    case 'snapshot':
      return isValidSnapshot(message);
    case 'timeoutNow':
      return true;
    case 'readIndex':
      return isValidReadContext(message.context);
    case 'readIndexReply':
      return (
        isValidReadContext(message.context) &&
        isNonNegativeInteger(message.index) &&
        isBoolean(message.refused)
      );
    default:
      return false;
  }
}

/** Checks a vote request. The candidate's last entry cannot have a term above that of the campaign. */
function isValidVoteRequest({ lastIndex, lastTerm, term, transfer }: VoteRequest): boolean {
  return (
    isValidEntryId({ index: lastIndex, term: lastTerm }) && lastTerm <= term && isBoolean(transfer)
  );
}

function isValidReadContext(context: unknown): boolean {
  return (
    typeof context === 'string' && context.length > 0 && context.length <= readContextLengthMax
  );
}

/**
 * Checks that the entries are contiguous from `prevIndex + 1`, and that their terms never decrease
 * and lie between 1 and the sender's term.
 */
function isValidAppend({ prevIndex, prevTerm, commit, entries, term }: AppendRequest): boolean {
  if (!isValidEntryId({ index: prevIndex, term: prevTerm }) || prevTerm > term) return false;
  if (!isNonNegativeInteger(commit) || !Array.isArray(entries)) return false;
  let index = prevIndex;
  let last = prevTerm;
  for (const entry of entries as readonly Entry[]) {
    index++;
    if (
      entry.index !== index ||
      !isNonNegativeInteger(entry.term) ||
      entry.term < Math.max(last, 1)
    )
      return false;
    if (entry.term > term || !isValidEntryData(entry)) return false;
    last = entry.term;
  }
  return true;
}

function isValidEntryData({ kind, data }: Entry): boolean {
  if (!(data instanceof Uint8Array)) return false;
  switch (kind) {
    case EntryKind.noop:
    case EntryKind.command:
      return true;
    case EntryKind.membership:
      return isValidMembership(data);
    default:
      return false;
  }
}

/** Checks that the bytes decode to a membership with at least one voter. */
function isValidMembership(bytes: Uint8Array): boolean {
  try {
    return decodeMembership(bytes).incoming.length > 0;
  } catch {
    // The membership is malformed or has an unknown version. The caller drops and counts the message.
    return false;
  }
}

/**
 * Checks that the snapshot's index is at least 1, and that its membership is valid and not from a
 * later index.
 */
function isValidSnapshot({ snapshot, term }: SnapshotRequest): boolean {
  const { membership } = snapshot;
  if (!isValidEntryId(snapshot) || snapshot.index === 0 || snapshot.term > term) return false;
  if (!isNonNegativeInteger(membership.index) || membership.index > snapshot.index) return false;
  return isValidMembership(encodeMembership(membership.membership));
}
