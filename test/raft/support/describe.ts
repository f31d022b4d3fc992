/**
 * Formats Raft messages, entries and `Ready` output as single lines of text, for scenario files and logs.
 *
 * `7@3` is the entry with index 7 and term 3. `1->2` is a message from replica 1 to replica 2. `4/n2` is
 * replica 4 on node 2. These functions never throw, so that logging a malformed message is safe.
 */
import { decodeMembership } from '../../../raft/membership.js';
import type { Message } from '../../../raft/message.js';
import type { Fetch, ReadState, Ready } from '../../../raft/ready.js';
import type {
  Entry,
  HardState,
  LogIndex,
  Membership,
  ReplicaId,
  SnapshotMeta,
  Term,
} from '../../../raft/types.js';
import { EntryKind, noReplica } from '../../../raft/types.js';

/** Longer payloads are truncated in the output, because a value can be a megabyte long. */
const payloadCharactersMax = 48;
const printableAsciiMin = 0x20;
const printableAsciiMax = 0x7e;

/** Formats a log position as `index@term`. */
export function describeEntryId(index: LogIndex, term: Term): string {
  return `${index}@${term}`;
}

/** Payload bytes as quoted text when all are printable ASCII, else as hexadecimal digits. */
export function describePayload(payload: Uint8Array): string {
  const shown = payload.subarray(0, payloadCharactersMax);
  const rest = payload.length > shown.length ? `+${payload.length - shown.length} bytes` : '';
  if (shown.every((byte) => byte >= printableAsciiMin && byte <= printableAsciiMax)) {
    return `"${String.fromCharCode(...shown)}"${rest}`;
  }
  const digits = Array.from(shown, (byte) => byte.toString(16).padStart(2, '0'));
  return `0x${digits.join('')}${rest}`;
}

/** Formats an entry, for example `5@2 noop`, `6@2 "x=1"` or `7@2 voters(1 2 3)`. */
export function describeEntry(entry: Entry): string {
  return `${describeEntryId(entry.index, entry.term)} ${describeEntryContent(entry)}`;
}

function describeEntryContent(entry: Entry): string {
  switch (entry.kind) {
    case EntryKind.noop:
      return 'noop';
    case EntryKind.command:
      return describePayload(entry.data);
    case EntryKind.membership:
      return describeEncodedMembership(entry.data);
  }
}

function describeEncodedMembership(payload: Uint8Array): string {
  try {
    return describeMembership(decodeMembership(payload));
  } catch {
    // Only a malformed message has an undecodable membership. `step()` drops such a message, but it
    // may still be logged.
    return `malformed membership ${describePayload(payload)}`;
  }
}

/** Formats a hard state, for example `term=2 vote=1 commit=5`. A missing vote is `vote=none`. */
export function describeHardState(state: HardState): string {
  return `term=${state.term} vote=${describeReplica(state.vote)} commit=${state.commit}`;
}

/** Formats a replica id, or `none` for `noReplica`. */
export function describeReplica(id: ReplicaId): string {
  return id === noReplica ? 'none' : `${id}`;
}

/**
 * Formats a membership as `voters(1 2 3)`, or `voters(1 2 4)+(1 2 3)` if joint (incoming first). It is
 * followed by `learners(5)`, `learnersNext(3)` and `autoLeave` where they apply.
 */
export function describeMembership(membership: Membership): string {
  const describeIds = (ids: readonly ReplicaId[]): string =>
    `(${ids.map((id) => describeMember(membership, id)).join(' ')})`;
  const parts = [`voters${describeIds(membership.incoming)}`];
  if (membership.outgoing.length > 0) parts[0] += `+${describeIds(membership.outgoing)}`;
  if (membership.learners.length > 0) parts.push(`learners${describeIds(membership.learners)}`);
  if (membership.learnersNext.length > 0) {
    parts.push(`learnersNext${describeIds(membership.learnersNext)}`);
  }
  if (membership.autoLeave) parts.push('autoLeave');
  return parts.join(' ');
}

/** Formats a member. It tolerates a malformed membership, which may be the reason for the log line. */
function describeMember(membership: Membership, id: ReplicaId): string {
  const member = membership.members.find((candidate) => candidate.id === id);
  if (member === undefined) return `${id}/?`;
  return Number(member.node) === Number(id) ? `${id}` : `${id}/n${member.node}`;
}

/**
 * Formats snapshot metadata. For example, `7@3 voters(1 2 3) since 4` is a snapshot up to index 7
 * in term 3, whose membership was set at index 4.
 */
export function describeSnapshot(snapshot: SnapshotMeta): string {
  const { index, membership } = snapshot.membership;
  const entryId = describeEntryId(snapshot.index, snapshot.term);
  return `${entryId} ${describeMembership(membership)} since ${index}`;
}

/** Formats a message, for example `1->2 append term=3 prev=6@2 commit=5 [7@3 "x=1"]`. */
export function describeMessage(message: Message): string {
  const head = `${message.from}->${message.to} ${message.type} term=${message.term}`;
  const body = describeMessageBody(message);
  return body === '' ? head : `${head} ${body}`;
}

/** Formats the type-specific fields of a message. Rarely used flags appear only when set. */
function describeMessageBody(message: Message): string {
  switch (message.type) {
    case 'vote':
    case 'preVote': {
      const last = `last=${describeEntryId(message.lastIndex, message.lastTerm)}`;
      return message.transfer ? `${last} transfer` : last;
    }
    case 'voteReply':
    case 'preVoteReply':
      return message.granted ? 'granted' : 'refused';
    case 'append': {
      const previous = `prev=${describeEntryId(message.prevIndex, message.prevTerm)}`;
      const entries = message.entries.map(describeEntry).join(', ');
      return `${previous} commit=${message.commit} [${entries}]`;
    }
    case 'appendReply': {
      if (!message.rejected) return `index=${message.index}`;
      const hint = describeEntryId(message.hintIndex, message.hintTerm);
      return `rejected prev=${message.index} hint=${hint}`;
    }
    case 'heartbeat':
      return `commit=${message.commit} round=${message.round}${message.quiet ? ' quiet' : ''}`;
    case 'heartbeatReply':
      return `round=${message.round}`;
    case 'snapshot':
      return describeSnapshot(message.snapshot);
    case 'timeoutNow':
      return '';
    case 'readIndex':
      return `context=${message.context}`;
    case 'readIndexReply': {
      const answer = message.refused ? 'refused' : `index=${message.index}`;
      return `context=${message.context} ${answer}`;
    }
  }
}

/** Formats a read state as `read r1 at 5` or `read r1 refused`. */
export function describeReadState(read: ReadState): string {
  return `read ${read.context} ${read.index === undefined ? 'refused' : `at ${read.index}`}`;
}

/** Formats a fetch, for example `fetch 3..9 to send to 2 (1024 bytes at most)`. */
export function describeFetch(fetch: Fetch): string {
  const purpose = fetch.purpose === 'send' ? `to send to ${fetch.to}` : 'to apply';
  return `fetch ${fetch.from}..${fetch.last} ${purpose} (${fetch.bytesMax} bytes at most)`;
}

/** Formats a Ready as one line per item, in the order in which the driver handles them. */
export function describeReady(ready: Ready): readonly string[] {
  const lines: string[] = [];
  for (const message of ready.messages) lines.push(`send ${describeMessage(message)}`);
  lines.push(...describePersistBatch(ready));
  for (const message of ready.messagesAfterPersist) {
    lines.push(`then send ${describeMessage(message)}`);
  }
  for (const entry of ready.committed) lines.push(`apply ${describeEntry(entry)}`);
  for (const read of ready.readStates) lines.push(describeReadState(read));
  for (const fetch of ready.fetches) lines.push(describeFetch(fetch));
  for (const to of ready.snapshotsWanted) lines.push(`send a snapshot to ${to}`);
  if (ready.restore !== undefined) {
    lines.push(`restore ${describeSnapshot(ready.restore)} from ${ready.restore.from}`);
  }
  return lines;
}

/** Formats only the persist batch of a Ready: hard state, log reset and entries. */
export function describePersistBatch(
  batch: Pick<Ready, 'hardState' | 'entries' | 'logReset'>,
): readonly string[] {
  const lines: string[] = [];
  if (batch.hardState !== undefined) lines.push(`persist ${describeHardState(batch.hardState)}`);
  if (batch.logReset !== undefined) {
    lines.push(`persist log reset ${describeSnapshot(batch.logReset)}`);
  }
  for (const entry of batch.entries) lines.push(`persist ${describeEntry(entry)}`);
  return lines;
}
