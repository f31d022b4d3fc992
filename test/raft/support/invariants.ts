/**
 * Checks Raft's safety invariants for one member, one message and a whole group. Simulations and tests call
 * these checks after every event.
 *
 * Unlike the assertions in the core, they see a member before and after each event, the real contents of its
 * disk, and the logs of all members. They are incremental, and cost at most O(members) per event plus one
 * check per new entry. They deliberately reuse none of the core's quorum or durability logic, so that they
 * cannot share its bugs.
 *
 * Memory grows by one record per entry and term, which is acceptable for a bounded simulation.
 */
import type { AppendRequest, Message } from '../../../raft/message.js';
import type { RaftOptions, RaftStatus } from '../../../raft/raw-node.js';
import type { EntryId } from '../../../raft/ready.js';
import type {
  Entry,
  HardState,
  LogIndex,
  Membership,
  ReplicaId,
  Term,
} from '../../../raft/types.js';
import { noReplica } from '../../../raft/types.js';

/**
 * The names under which a violation is reported. The first five are from figure 3 of the Raft
 * paper.
 */
export type Invariant =
  | 'election safety'
  | 'leader append-only'
  | 'log matching'
  | 'leader completeness'
  | 'state machine safety'
  /** The first, applied, commit, persisted and last indexes are correctly ordered (log.ts). */
  | 'index order'
  /** Terms and indexes never decrease, and a vote never changes within a term (paper §5.1, §5.2). */
  | 'monotonic state'
  | 'role'
  /** The leader's match and next indexes are consistent with its log (progress.ts). */
  | 'progress'
  | 'membership form'
  /** A leader never turns a reader into a voter. */
  | 'reader never votes'
  /** At most one membership change is uncommitted (thesis §4.1). */
  | 'one pending membership'
  /** Votes and acknowledgements are sent only after they are durable. */
  | 'durable promise'
  /** A committed entry is durable on a majority of each active voter set (paper §5.3, §6). */
  | 'durable quorum'
  /** Followers commit and apply nothing that no leader has committed. */
  | 'commit known to a leader'
  | 'bounded message'
  | 'message form';

/** Thrown when an invariant does not hold. The message names it and gives the values. */
export class InvariantViolation extends Error {
  readonly invariant: Invariant;

  constructor(invariant: Invariant, detail: string) {
    super(`${invariant}: ${detail}`);
    this.name = 'InvariantViolation';
    this.invariant = invariant;
  }
}

function failInvariant(invariant: Invariant, detail: string): never {
  throw new InvariantViolation(invariant, detail);
}

/** Looks up terms in a replica's log. `termAt` returns undefined for indexes outside the log. */
export interface LogTerms {
  termAt(index: LogIndex): Term | undefined;
}

/** The durable contents of a member's disk, which it would load if it restarted now. */
export interface DurableState extends LogTerms {
  readonly hardState: HardState;
  /** The last log index on the disk. */
  readonly lastIndex: LogIndex;
}

/* ---- One member ------------------------------------------------------------------------- */

/**
 * Checks a member's status, and compares it with the status before the last event. `before` is undefined
 * directly after a start.
 */
export function checkMember(status: RaftStatus, before: RaftStatus | undefined): void {
  checkIndexOrder(status);
  checkRole(status);
  if (status.role === 'leader') checkProgress(status, before);
  if (before === undefined) {
    checkMembershipForm(status.membership.membership);
    return;
  }
  checkMonotonic(status, before);
  if (status.membership !== before.membership) {
    if (status.membership.membership !== before.membership.membership) {
      checkMembershipForm(status.membership.membership);
    }
    checkOnePendingMembership(status, before);
    checkNoReaderPromoted(status, before);
  }
}

function checkNoReaderPromoted(status: RaftStatus, before: RaftStatus): void {
  if (status.role !== 'leader' || before.role !== 'leader' || status.term !== before.term) return;
  const { members, incoming } = status.membership.membership;
  for (const { id, isReader } of before.membership.membership.members) {
    const hasLostFlag = members.some((member) => member.id === id && !member.isReader);
    if (isReader && (hasLostFlag || incoming.includes(id)))
      failInvariant('reader never votes', `leader ${status.id} has promoted reader ${id}`);
  }
}

/**
 * Checks that first - 1 <= applied <= commit <= last, and applied <= persisted <= last. The commit
 * index may exceed the persisted index, because other members can be faster than the local disk.
 */
function checkIndexOrder(status: RaftStatus): void {
  const { firstIndex, appliedIndex, commitIndex, persistedIndex, lastIndex } = status;
  // A damaged state machine lags behind the start of the log until a snapshot is installed.
  const isAppliedWithinLog = status.restoring || firstIndex - 1 <= appliedIndex;
  if (
    !isAppliedWithinLog ||
    appliedIndex > commitIndex ||
    commitIndex > lastIndex ||
    appliedIndex > persistedIndex ||
    persistedIndex > lastIndex
  ) {
    failInvariant(
      'index order',
      `member ${status.id}: first ${firstIndex}, applied ${appliedIndex}, commit ${commitIndex}, ` +
        `persisted ${persistedIndex}, last ${lastIndex}`,
    );
  }
}

/** Checks that the known leader, the vote and the progress list are consistent with the role. */
function checkRole(status: RaftStatus): void {
  if (status.role === 'leader' && status.leader !== status.id) {
    failInvariant(
      'role',
      `member ${status.id} leads term ${status.term} but names ${status.leader}`,
    );
  }
  // A replica that leads or campaigns in a term has given its vote of that term to itself.
  if ((status.role === 'leader' || status.role === 'candidate') && status.vote !== status.id) {
    failInvariant(
      'role',
      `${status.role} ${status.id} voted for ${status.vote} in its own term ${status.term}`,
    );
  }
  if (status.role !== 'leader' && status.leader === status.id) {
    failInvariant('role', `${status.role} ${status.id} believes that it leads`);
  }
  if (status.role !== 'leader' && status.progress.length > 0) {
    failInvariant('role', `${status.role} ${status.id} keeps the progress of others`);
  }
}

/**
 * Checks that the term, vote and indexes never go back, and that a leader never truncates its own log (leader
 * append-only). `checkRestart` covers what a crash may lose.
 */
function checkMonotonic(status: RaftStatus, before: RaftStatus): void {
  const failDecrease = (what: string, from: number, to: number): never =>
    failInvariant('monotonic state', `member ${status.id}: ${what} went from ${from} to ${to}`);
  if (status.term < before.term) failDecrease('term', before.term, status.term);
  if (status.term === before.term && status.vote !== before.vote && before.vote !== noReplica) {
    failDecrease(`vote of term ${status.term}`, before.vote, status.vote);
  }
  if (status.commitIndex < before.commitIndex)
    failDecrease('commit', before.commitIndex, status.commitIndex);
  if (status.appliedIndex < before.appliedIndex)
    failDecrease('applied', before.appliedIndex, status.appliedIndex);
  if (status.firstIndex < before.firstIndex)
    failDecrease('first index', before.firstIndex, status.firstIndex);
  const isStillLeader =
    status.role === 'leader' && before.role === 'leader' && status.term === before.term;
  if (isStillLeader && status.lastIndex < before.lastIndex) {
    failInvariant(
      'leader append-only',
      `leader ${status.id} of term ${status.term} cut its log from ${before.lastIndex} to ${status.lastIndex}`,
    );
  }
}

/** Checks that a match index never decreases within a term, and that the next index stays above it. */
function checkProgress(status: RaftStatus, before: RaftStatus | undefined): void {
  const older = before?.role === 'leader' && before.term === status.term ? before.progress : [];
  let at = 0;
  for (const peer of status.progress) {
    if (peer.match > status.lastIndex || (peer.next <= peer.match && peer.id !== status.id)) {
      failInvariant(
        'progress',
        `leader ${status.id} (last ${status.lastIndex}) has match ${peer.match}, next ${peer.next} of ${peer.id}`,
      );
    }
    // The leader's own copy of an entry counts only once it is durable (thesis §10.2.1).
    if (peer.id === status.id && peer.match > status.persistedIndex) {
      failInvariant(
        'progress',
        `leader ${status.id} counts itself to ${peer.match}, persisted ${status.persistedIndex}`,
      );
    }
    while ((older[at]?.id ?? Infinity) < peer.id) at++;
    const previous = older[at];
    if (previous?.id === peer.id && peer.match < previous.match) {
      failInvariant('progress', `match of ${peer.id} went from ${previous.match} to ${peer.match}`);
    }
  }
}

/**
 * Checks that a leader appends a membership only after the previous one is committed. Followers are exempt,
 * because they learn of commits later than they receive entries.
 */
function checkOnePendingMembership(status: RaftStatus, before: RaftStatus): void {
  const leads = status.role === 'leader' && before.role === 'leader' && status.term === before.term;
  if (leads && before.membership.index > status.commitIndex) {
    failInvariant(
      'one pending membership',
      `leader ${status.id} appended a configuration at ${status.membership.index} while the one at ` +
        `${before.membership.index} was not committed (commit ${status.commitIndex})`,
    );
  }
}

/**
 * Checks that the id lists of a membership are sorted without duplicates, that no voter is also a
 * learner, and that `members` lists each id exactly once.
 */
export function checkMembershipForm(membership: Membership): void {
  const { incoming, outgoing, learners, learnersNext, members } = membership;
  const ids = members.map((member) => member.id);
  for (const [name, list] of Object.entries({ incoming, outgoing, learners, learnersNext, ids })) {
    for (let at = 1; at < list.length; at++) {
      if ((list[at] ?? 0) <= (list[at - 1] ?? 0)) {
        failInvariant(
          'membership form',
          `${name} is not sorted or has duplicates: ${list.join(' ')}`,
        );
      }
    }
  }
  const named = new Set([...incoming, ...outgoing, ...learners, ...learnersNext]);
  if (named.size !== ids.length || ids.some((id) => !named.has(id))) {
    failInvariant('membership form', `members ${ids.join(' ')} against ${[...named].join(' ')}`);
  }
  for (const learner of learners) {
    if (incoming.includes(learner) || outgoing.includes(learner)) {
      failInvariant('membership form', `${learner} is voter and learner at once`);
    }
  }
  for (const next of learnersNext) {
    if (!outgoing.includes(next) || incoming.includes(next)) {
      failInvariant('membership form', `${next} is to become a learner without leaving the voters`);
    }
  }
  if (outgoing.length > 0 && incoming.length === 0) {
    failInvariant('membership form', 'a joint configuration without new voters');
  }
}

/** Checks that a restarted member has kept all state that was durable before the restart. */
export function checkRestart(
  status: RaftStatus,
  durable: { readonly hardState: HardState; readonly appliedIndex: LogIndex },
): void {
  const { term, vote, commit } = durable.hardState;
  const voteKept = status.term > term || status.vote === vote;
  const appliedKept = status.restoring || status.appliedIndex >= durable.appliedIndex;
  if (status.term < term || !voteKept || status.commitIndex < commit || !appliedKept) {
    failInvariant(
      'monotonic state',
      `member ${status.id} restarted with term ${status.term}, vote ${status.vote}, commit ` +
        `${status.commitIndex}, applied ${status.appliedIndex}; durable were term ${term}, vote ` +
        `${vote}, commit ${commit}, applied ${durable.appliedIndex}`,
    );
  }
}

/* ---- One message ------------------------------------------------------------------------ */

/** Checks that an outgoing message is well-formed and within the size limits. */
export function checkMessage(
  message: Message,
  limits: Pick<RaftOptions, 'messageBytesMax' | 'entryBytesMax'>,
): void {
  if (message.from === message.to || message.to === noReplica) {
    failInvariant('message form', `${message.type} from ${message.from} to ${message.to}`);
  }
  if (message.type === 'append') checkAppend(message, limits);
}

function checkAppend(
  message: AppendRequest,
  limits: Pick<RaftOptions, 'messageBytesMax' | 'entryBytesMax'>,
): void {
  let index = message.prevIndex;
  let term = message.prevTerm;
  let bytes = 0;
  for (const entry of message.entries) {
    if (entry.index !== index + 1 || entry.term < term || entry.term > message.term) {
      failInvariant(
        'message form',
        `append of term ${message.term}: ${entry.index} after ${index}`,
      );
    }
    index = entry.index;
    term = entry.term;
    bytes += entry.data.length;
  }
  // A single entry may exceed the limit, because otherwise it could never be replicated.
  if (message.entries.length > 1 && bytes > limits.messageBytesMax) {
    failInvariant('bounded message', `append of ${bytes} bytes, limit ${limits.messageBytesMax}`);
  }
}

/**
 * Checks that vote requests, granted votes and append acknowledgements are durable on the sender's disk
 * before they are sent. Once a later term is durable, messages of older terms are exempt, because the sender
 * can no longer act in those terms.
 */
export function checkDurableBeforeSend(message: Message, durable: DurableState): void {
  const { term, vote } = durable.hardState;
  if (term > message.term) return;
  switch (message.type) {
    case 'vote':
    case 'voteReply': {
      const voted = message.type === 'vote' ? message.from : message.to;
      if (message.type === 'voteReply' && !message.granted) return;
      if (term === message.term && vote === voted) return;
      return failInvariant(
        'durable promise',
        `${message.type} of ${message.from} to ${message.to} in term ${message.term}, durable: ` +
          `term ${term}, vote ${vote}`,
      );
    }
    case 'appendReply':
      if (message.rejected || (term === message.term && message.index <= durable.lastIndex)) return;
      return failInvariant(
        'durable promise',
        `${message.from} acknowledged ${message.index} in term ${message.term}, durable: term ` +
          `${term}, last ${durable.lastIndex}`,
      );
    default:
  }
}

/* ---- The whole group -------------------------------------------------------------------- */

/** An entry, and the term of its predecessor in the log where it first appeared. */
interface KnownEntry {
  readonly entry: Entry;
  readonly previousTerm: Term;
}

/** Records that a leader advanced the group's commit index to the entry at (index, term). */
interface CommitAdvance {
  readonly index: LogIndex;
  readonly term: Term;
  /** The term of the leader that advanced the commit index. */
  readonly committedIn: Term;
}

/**
 * Returns true if the predicate `holds` is true for a majority of each active voter set. The core's
 * quorum code is deliberately not reused, so that its bugs are not shared.
 */
export function holdsForQuorum(membership: Membership, holds: (id: ReplicaId) => boolean): boolean {
  const majority = (ids: readonly ReplicaId[]): boolean => {
    let count = 0;
    for (const id of ids) if (holds(id)) count++;
    return ids.length === 0 || 2 * count > ids.length;
  };
  return majority(membership.incoming) && majority(membership.outgoing);
}

/**
 * Records the leaders, entries and commits of a group, and checks each event of each member against
 * that history.
 */
export class GroupInvariants {
  /** The leader of each term. */
  private readonly leaderByTerm = new Map<Term, ReplicaId>();
  /** Every entry that was ever appended to any log, grouped by index, with one item per term. */
  private readonly entriesByIndex: KnownEntry[][] = [];
  /** Committed entries by index; filled as they are applied for the first time. */
  private readonly committed: Entry[] = [];
  /** All advances of the group's commit index, in ascending order. */
  private readonly commitAdvances: CommitAdvance[] = [];

  /**
   * Creates the checker for the generation after a forced recovery. `holds` tells whether the
   * survivor's log has an entry, `commit` is its last committed entry, and `term` is the term of the
   * recovery. Previously applied entries in that log must be applied again unchanged.
   */
  afterRecovery(survivor: {
    readonly holds: (entryId: EntryId) => boolean;
    readonly commit: EntryId;
    readonly term: Term;
  }): GroupInvariants {
    const next = new GroupInvariants();
    for (let index = 1; index < this.committed.length; index++) {
      const entry = this.committed[index];
      if (entry === undefined || !survivor.holds(entry)) break;
      next.committed[index] = entry;
    }
    next.commitAdvances.push({ ...survivor.commit, committedIn: survivor.term });
    return next;
  }

  /** The highest index that any leader has committed. */
  get commitIndex(): LogIndex {
    return this.commitAdvances.at(-1)?.index ?? 0;
  }

  /** The highest term that has had a leader, or 0. */
  get newestLeaderTerm(): Term {
    return Math.max(0, ...this.leaderByTerm.keys());
  }

  /** Returns the leader of `term`, or undefined if that term had none. */
  findLeader(term: Term): ReplicaId | undefined {
    return this.leaderByTerm.get(term);
  }

  /** The entry that was applied at `index`, or undefined if no replica has applied it yet. */
  findAppliedEntry(index: LogIndex): Entry | undefined {
    return this.committed[index];
  }

  /** Every entry applied anywhere so far, in order of their indexes. */
  get applied(): readonly Entry[] {
    return this.committed.filter((entry) => entry !== undefined);
  }

  /**
   * Checks log matching (paper, figure 3); call it for every entry appended to any log. Entries with the same
   * index and term must be identical and follow the same `previousTerm`, so by induction all earlier entries
   * match too.
   */
  checkAppended(entry: Entry, previousTerm: Term): void {
    const known = this.entriesByIndex[entry.index];
    if (known === undefined) {
      this.entriesByIndex[entry.index] = [{ entry, previousTerm }];
      return;
    }
    for (const other of known) {
      if (other.entry.term !== entry.term) continue;
      if (other.previousTerm !== previousTerm || !isSameEntry(other.entry, entry)) {
        failInvariant(
          'log matching',
          `two entries ${entry.index} of term ${entry.term}, behind terms ${other.previousTerm} ` +
            `and ${previousTerm}`,
        );
      }
      return;
    }
    known.push({ entry, previousTerm });
  }

  /**
   * Checks election safety and leader completeness for a leader (paper, figure 3). The leader needs only the
   * entries committed in earlier terms, because a slow old leader may be observed after a later one has
   * committed.
   */
  checkLeader(status: Pick<RaftStatus, 'id' | 'term' | 'firstIndex'>, log: LogTerms): void {
    const known = this.leaderByTerm.get(status.term);
    if (known === status.id) return;
    if (known !== undefined) {
      failInvariant('election safety', `${known} and ${status.id} both lead term ${status.term}`);
    }
    this.leaderByTerm.set(status.term, status.id);
    for (let at = this.commitAdvances.length - 1; at >= 0; at--) {
      const step = this.commitAdvances[at];
      if (step === undefined || step.committedIn >= status.term) continue;
      checkLeaderHasCommittedEntry(status, log, step);
      return;
    }
  }

  /**
   * Checks that a member's commit index may advance to `status.commitIndex`.
   *
   * On a leader, the entry must be durable on a majority of each active voter set. `durablyHas` tells whether
   * a member's disk has the entry or a snapshot that covers it. `before` is the membership before the event,
   * which may both commit an entry and append a new membership. Other members may commit only what a leader
   * has committed.
   */
  checkCommitAdvance(
    status: RaftStatus,
    log: LogTerms,
    before: Membership,
    durablyHas: (id: ReplicaId, entryId: { index: LogIndex; term: Term }) => boolean,
  ): void {
    const index = status.commitIndex;
    const term = log.termAt(index);
    if (term === undefined) {
      failInvariant('index order', `member ${status.id} has no term for its commit index ${index}`);
    }
    if (status.role === 'leader' && index > this.commitIndex) {
      const holds = (id: ReplicaId): boolean => durablyHas(id, { index, term });
      if (!holdsForQuorum(before, holds) && !holdsForQuorum(status.membership.membership, holds)) {
        failInvariant(
          'durable quorum',
          `leader ${status.id} of term ${status.term} committed (${index}, term ${term}) ` +
            `without a durable majority`,
        );
      }
      this.commitAdvances.push({ index, term, committedIn: status.term });
      return;
    }
    this.checkCommittedByLeader(status, { index, term });
  }

  /** Checks that a leader has committed the same entry that this member considers committed. */
  private checkCommittedByLeader(
    status: RaftStatus,
    entryId: { index: LogIndex; term: Term },
  ): void {
    if (entryId.index > this.commitIndex) {
      failInvariant(
        'commit known to a leader',
        `${status.role} ${status.id} has commit ${entryId.index}, leaders committed ${this.commitIndex}`,
      );
    }
    const entry = this.committed[entryId.index];
    if (entry !== undefined && entry.term !== entryId.term) {
      failInvariant(
        'state machine safety',
        `member ${status.id} takes (${entryId.index}, term ${entryId.term}) for committed, the ` +
          `group applied term ${entry.term}`,
      );
    }
  }

  /** Checks state machine safety (paper, figure 3): all members apply the same entry at each index. */
  checkApplied(id: ReplicaId, entry: Entry): void {
    if (entry.index > this.commitIndex) {
      failInvariant(
        'commit known to a leader',
        `member ${id} applied ${entry.index}, leaders committed ${this.commitIndex}`,
      );
    }
    const known = this.committed[entry.index];
    if (known === undefined) {
      this.committed[entry.index] = entry;
      return;
    }
    if (!isSameEntry(known, entry)) {
      failInvariant(
        'state machine safety',
        `member ${id} applied (${entry.index}, term ${entry.term}), another applied term ${known.term}`,
      );
    }
  }
}

/** Checks that a leader has the last entry of a commit. By log matching, it then has all earlier ones too. */
function checkLeaderHasCommittedEntry(
  status: Pick<RaftStatus, 'id' | 'term' | 'firstIndex'>,
  log: LogTerms,
  step: CommitAdvance,
): void {
  // The entry is covered by the leader's snapshot, whose entries were checked when they were applied.
  if (step.index < status.firstIndex - 1) return;
  const term = log.termAt(step.index);
  if (term !== step.term) {
    failInvariant(
      'leader completeness',
      `leader ${status.id} of term ${status.term} has term ${term ?? 'none'} at ${step.index}, ` +
        `term ${step.term} was committed there in term ${step.committedIn}`,
    );
  }
}

/** Compares entries by content, because the uniqueness of (term, index) is the property under test. */
function isSameEntry(one: Entry, other: Entry): boolean {
  if (one === other) return true;
  if (one.term !== other.term || one.kind !== other.kind) return false;
  if (one.data.length !== other.data.length) return false;
  for (let at = 0; at < one.data.length; at++) if (one.data[at] !== other.data[at]) return false;
  return true;
}
