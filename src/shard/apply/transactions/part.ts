/**
 * The log commands of two-phase commit. A round is one attempt to commit a batch of transactions.
 * Its coordinator executes them, and describes the result as one part for each slot.
 */
import type { GroupId } from '../../../../raft/index.js';
import type { Slot } from '../../../slots/slot.js';
import type { Session } from '../command.js';
import {
  isElementMutation,
  type Mutation,
  type OptimisticCommit,
} from '../commands/optimistic-commit.js';
import type { Fingerprint } from '../sessions/sessions.js';

/** Names a round. `shard` is its coordinator, and `counter` is unique within that leader's term. */
export interface RoundId {
  readonly shard: GroupId;
  readonly generation: number;
  readonly term: number;
  readonly counter: number;
}

/**
 * A coordinator runs one round at a time in each of two lanes. Light rounds batch small jobs, and a
 * heavy round has one large or slow job.
 */
export type RoundLane = 'light' | 'heavy';

/** The counters of heavy rounds start at this value, so that a round's id shows its lane. */
export const firstHeavyCounter = 2 ** 48;

export function isHeavyRound({ counter }: RoundId): boolean {
  return counter >= firstHeavyCounter;
}

/** Returns the id as text, for map keys and log messages. */
export function formatRoundId({ shard, generation, term, counter }: RoundId): string {
  return `${shard}.${generation}.${term}.${counter}`;
}

/** What a round has read from a slot. It is valid while the slot is unlocked and unchanged. */
export interface SlotRead {
  readonly slot: Slot;
  /** The slot's change number when it was read. */
  readonly change: number;
  /** The keys read, with their revisions. They reveal an expiry, which leaves the change number as it is. */
  readonly readSet: OptimisticCommit['readSet'];
}

/** The result of a transaction, to be added to its client's session record. */
export interface SessionResult {
  readonly session: Session;
  readonly fingerprint: Fingerprint;
  /** The result as result-codec.ts encodes it. */
  readonly result: Uint8Array;
  /** True if the result is stored whatever its size. */
  readonly isKeptWhole?: boolean;
}

/** A mutation, with what a gRPC transaction adds to it. */
export type PartMutation = Mutation & {
  /** The event name for keyspace notifications. A Redis job leaves it out, and publishes its own events. */
  readonly cause?: 'set' | 'del' | 'incrby' | undefined;
  /** Orders the values of one change. The default is the mutation's index in its write set. */
  readonly ordinal?: number | undefined;
};

/** Writes that share one change number. There must be a mutation, a receipt or a session result. */
export interface PartChange extends Pick<OptimisticCommit, 'receipts'> {
  readonly writeSet: readonly PartMutation[];
  /** Only the coordinator's own parts have one. */
  readonly sessionResult?: SessionResult | undefined;
}

/** What a round has read from a slot, and what it writes there. */
export interface Part extends SlotRead {
  /** The changes, numbered from `change + 1`. The list is empty if the slot was only read. */
  readonly changes: readonly PartChange[];
}

/** Lists the user keys that parts store or remove. A key may appear more than once. */
export function listWrittenKeys(parts: readonly Part[]): readonly Uint8Array[] {
  return listMutations(parts)
    .filter((mutation) => !isElementMutation(mutation))
    .map(({ key }) => key);
}

/** Lists the mutations of parts. It avoids the slow `flatMap`, because every replica calls it per slot. */
export function listMutations(parts: readonly Part[]): readonly PartMutation[] {
  const mutations: PartMutation[] = [];
  for (const { changes } of parts)
    for (const { writeSet } of changes) for (const mutation of writeSet) mutations.push(mutation);
  return mutations;
}

/** A participant validates its parts, stores them and locks their slots, or refuses them all. */
export interface Prepare {
  readonly round: RoundId;
  readonly parts: readonly Part[];
}

/** The coordinator validates and applies its own parts. This is the commit point. */
export interface Commit {
  readonly round: RoundId;
  readonly parts: readonly Part[];
  /** The other shards, which have all prepared. If there are any, a decision record names them. */
  readonly participants: readonly GroupId[];
}

export type Decision = 'committed' | 'aborted';

/** A participant applies or drops the parts of a round, and unlocks their slots. */
export interface Finish {
  readonly round: RoundId;
  readonly decision: Decision;
}

/** The result of validating parts. `changed` is a conflict, after which the round runs again. */
export type Vote = 'valid' | 'changed';
