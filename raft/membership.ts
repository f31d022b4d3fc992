/**
 * Membership changes by joint consensus (paper §6, thesis §4.3). A change is computed from the current
 * membership, is stored as a log entry, and takes effect when it is appended.
 *
 * C-old --enterChange--> joint (C-new incoming, C-old outgoing) --leaveJoint--> C-new
 *
 * Members learn of a change at different times, so some use C-old while others use the joint configuration.
 * Both need a majority of C-old, so they cannot make conflicting decisions. The same holds for the second
 * step and C-new. Switching directly could create two disjoint majorities (paper, figure 10).
 *
 * All functions here are pure, so that every member computes the same membership.
 */
import { assert } from './assert.js';
import { nodeId, replicaId, type Member, type Membership, type ReplicaId } from './types.js';

/** The format version of an encoded membership. The decoder rejects unknown versions. */
const membershipFormatVersion = 1;
/** The bits of the flags byte. */
const membershipFlags = { autoLeave: 1, hasReaders: 2 } as const;

const compareReplicaIds = (a: ReplicaId, b: ReplicaId): number => a - b;

function sortUniqueIds(ids: Iterable<ReplicaId>): readonly ReplicaId[] {
  return [...new Set(ids)].sort(compareReplicaIds);
}

/**
 * Completes a membership with the node of each replica that it names. `knownMembers` may list more replicas.
 */
function buildMembership(
  fields: Omit<Membership, 'members'>,
  knownMembers: Iterable<Member>,
): Membership {
  const { incoming, outgoing, learners, learnersNext } = fields;
  const ids = sortUniqueIds([...incoming, ...outgoing, ...learners, ...learnersNext]);
  const known = new Map([...knownMembers].map((member) => [member.id, member]));
  const members = ids.map((id): Member => {
    const node = known.get(id)?.node;
    assert(node !== undefined, () => `membership: replica ${id} has no node`);
    return known.get(id)?.isReader && learners.includes(id)
      ? { id, node, isReader: true }
      : { id, node };
  });
  return { ...fields, members };
}

/** Creates a non-joint membership. The members may be in any order, but must be distinct. */
export function createMembership(
  voters: readonly Member[],
  learners: readonly Member[] = [],
): Membership {
  return buildMembership(
    {
      incoming: sortUniqueIds(voters.map((member) => member.id)),
      outgoing: [],
      learners: sortUniqueIds(learners.map((member) => member.id)),
      learnersNext: [],
      autoLeave: false,
    },
    [...voters, ...learners],
  );
}

/** Returns true for a joint configuration, in which both the incoming and the outgoing voters must agree. */
export function isJoint(membership: Membership): boolean {
  return membership.outgoing.length > 0;
}

/** Returns true if `id` is an incoming or outgoing voter. */
export function isVoter(membership: Membership, id: ReplicaId): boolean {
  return membership.incoming.includes(id) || membership.outgoing.includes(id);
}

/** Returns true if `id` is a voter or learner, including those being added or removed. */
export function isMember(membership: Membership, id: ReplicaId): boolean {
  return membership.members.some((member) => member.id === id);
}

/** Returns true if `id` is a learner that is never promoted. */
export function isReader(membership: Membership, id: ReplicaId): boolean {
  return membership.members.some((member) => member.id === id && member.isReader);
}

/** A requested membership change. Members that it does not name keep their role. */
export interface MemberChanges {
  readonly addVoters: readonly Member[];
  readonly addLearners: readonly Member[];
  /** The ids of the voters and learners to remove. */
  readonly remove: readonly ReplicaId[];
}

/**
 * Returns the membership that starts a change: a joint configuration, or a simple one if only learners
 * change. A learner in `addVoters` is promoted. Returns undefined if the membership is already joint, or if
 * the change names an unknown replica, promotes a reader, leaves no voter or changes nothing.
 */
export function enterChange(membership: Membership, change: MemberChanges): Membership | undefined {
  if (isJoint(membership)) return undefined;
  const { addVoters, addLearners, remove } = change;
  const isKnown = (id: ReplicaId): boolean => isMember(membership, id);
  // A replica id is bound to one node; a replica on another node needs a new id.
  const changesNode = ({ id, node }: Member): boolean =>
    membership.members.some((member) => member.id === id && member.node !== node);
  if (addVoters.some(changesNode)) return undefined;
  if (addVoters.some(({ id }) => isReader(membership, id))) return undefined;
  if (!remove.every(isKnown) || addLearners.some(({ id }) => isKnown(id))) return undefined;
  const removed = new Set(remove);
  const promoted = new Set(addVoters.map(({ id }) => id));
  if ([...promoted].some((id) => removed.has(id) || membership.incoming.includes(id)))
    return undefined;
  if (addLearners.some(({ id }) => promoted.has(id))) return undefined;
  const incoming = sortUniqueIds([
    ...membership.incoming.filter((id) => !removed.has(id)),
    ...promoted,
  ]);
  const learners = sortUniqueIds([
    ...membership.learners.filter((id) => !removed.has(id) && !promoted.has(id)),
    ...addLearners.map(({ id }) => id),
  ]);
  // A group without voters could never commit another change.
  if (incoming.length === 0) return undefined;
  const knownMembers = [...membership.members, ...addVoters, ...addLearners];
  const sameVoters =
    incoming.length === membership.incoming.length &&
    incoming.every((id) => membership.incoming.includes(id));
  if (sameVoters && learners.length === membership.learners.length && addLearners.length === 0) {
    return undefined;
  }
  // Learners count in no quorum, so adding or removing them needs no joint configuration.
  const outgoing = sameVoters ? [] : membership.incoming;
  return buildMembership(
    { incoming, outgoing, learners, learnersNext: [], autoLeave: !sameVoters },
    knownMembers,
  );
}

/** Returns the configuration that follows a joint one, in which only the incoming voters vote. */
export function leaveJoint(membership: Membership): Membership {
  assert(isJoint(membership), () => 'only a joint configuration can be left');
  const learners = sortUniqueIds([...membership.learners, ...membership.learnersNext]);
  return buildMembership(
    { incoming: membership.incoming, outgoing: [], learners, learnersNext: [], autoLeave: false },
    membership.members,
  );
}

/**
 * Encodes a membership, big-endian: version u8 = 1, flags u8 (1 = autoLeave), four lists of replica ids
 * (incoming, outgoing, learners, learnersNext), and the list of (replica, node) pairs. Each list is a u16
 * count followed by u32 values. With the flag 2, a list of the readers' ids comes before the pairs.
 */
export function encodeMembership(membership: Membership): Uint8Array {
  const { incoming, outgoing, learners, learnersNext, members } = membership;
  const lists = [incoming, outgoing, learners, learnersNext];
  const readers = learners.filter((id) => isReader(membership, id));
  if (readers.length > 0) lists.push(readers);
  const count = lists.reduce((sum, list) => sum + list.length, 0) + 2 * members.length;
  const bytes = new Uint8Array(2 + 2 * (lists.length + 1) + 4 * count);
  const view = new DataView(bytes.buffer);
  view.setUint8(0, membershipFormatVersion);
  view.setUint8(
    1,
    (membership.autoLeave ? membershipFlags.autoLeave : 0) |
      (readers.length > 0 ? membershipFlags.hasReaders : 0),
  );
  let at = 2;
  const writeUint32 = (value: number): void => {
    view.setUint32(at, value);
    at += 4;
  };
  const writeCount = (length: number): void => {
    view.setUint16(at, length);
    at += 2;
  };
  for (const list of lists) {
    writeCount(list.length);
    for (const id of list) writeUint32(id);
  }
  writeCount(members.length);
  for (const { id, node } of members) {
    writeUint32(id);
    writeUint32(node);
  }
  return bytes;
}

/** Decodes a membership. Throws a descriptive RangeError for malformed bytes or an unknown version. */
export function decodeMembership(bytes: Uint8Array): Membership {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  if (view.getUint8(0) !== membershipFormatVersion)
    throw new RangeError(`membership version ${view.getUint8(0)}`);
  const flags = view.getUint8(1);
  if (flags > (membershipFlags.autoLeave | membershipFlags.hasReaders))
    throw new RangeError(`membership flags ${flags}`);
  let at = 2;
  const readUint32 = (): number => ((at += 4), view.getUint32(at - 4));
  const readCount = (): number => ((at += 2), view.getUint16(at - 2));
  const readIds = (): readonly ReplicaId[] => {
    const ids = Array.from({ length: readCount() }, () => replicaId(readUint32()));
    if (ids.some((id, n) => n > 0 && id <= (ids[n - 1] ?? 0))) {
      throw new RangeError('membership lists must be ascending and without duplicates');
    }
    return ids;
  };
  const [incoming, outgoing, learners, learnersNext] = [readIds(), readIds(), readIds(), readIds()];
  const hasReaders = (flags & membershipFlags.hasReaders) !== 0;
  const readers = hasReaders ? readIds() : [];
  if (hasReaders && (readers.length === 0 || !readers.every((id) => learners.includes(id))))
    throw new RangeError('membership flags announce readers, which must be one or more learners');
  const members = Array.from({ length: readCount() }, (): Member => {
    const member = { id: replicaId(readUint32()), node: nodeId(readUint32()) };
    return readers.includes(member.id) ? { ...member, isReader: true } : member;
  });
  if (at !== bytes.length) throw new RangeError('membership has trailing bytes');
  const named = sortUniqueIds([...incoming, ...outgoing, ...learners, ...learnersNext]);
  if (named.length !== members.length || named.some((id, n) => members[n]?.id !== id)) {
    throw new RangeError('membership names a replica without a node, or a node without a replica');
  }
  if (learners.some((id) => incoming.includes(id) || outgoing.includes(id))) {
    throw new RangeError('membership has a voter that is a learner');
  }
  if (learnersNext.some((id) => incoming.includes(id) || !outgoing.includes(id))) {
    throw new RangeError('membership has a future learner that is not an outgoing voter');
  }
  // An empty membership is valid: a newly added replica has one until it receives the log or a snapshot.
  if (incoming.length === 0 && members.length > 0) throw new RangeError('membership has no voters');
  const autoLeave = (flags & membershipFlags.autoLeave) !== 0;
  return { incoming, outgoing, learners, learnersNext, autoLeave, members };
}
