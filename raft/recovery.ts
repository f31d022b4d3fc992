/**
 * Forced recovery of a group that has permanently lost its quorum. One survivor becomes the only voter,
 * in a higher generation. Entries that only the lost majority had are gone, and the survivor's uncommitted
 * entries become committed.
 *
 * Recovery appends one membership entry to the survivor's log, which names it as the only voter. On its next
 * start, the survivor elects itself and commits its whole log.
 */
import { assert } from './assert.js';
import { encodeMembership, createMembership } from './membership.js';
import type { RestoredState } from './options.js';
import { EntryKind, type Entry, type Generation, type HardState, type Member } from './types.js';

/**
 * The Raft log records that a forced recovery writes. They must be written atomically while the
 * replica is stopped.
 */
export interface ForcedRecovery {
  /** The group's new generation, which fences off the replicas from before the recovery. */
  readonly generation: Generation;
  readonly hardState: HardState;
  /** The membership entry that makes the survivor the only voter. */
  readonly entries: readonly [Entry];
}

/**
 * Builds the recovery records for the survivor `member`, whose stored state is `state`. The caller chooses
 * the survivor with the most up-to-date log (last term, then last index). Throws RaftInvariantError if
 * `generation` is not higher than the survivor's, or if the survivor has no usable state machine.
 */
export function forceRecovery(
  state: Pick<RestoredState, 'generation' | 'hardState' | 'lastIndex' | 'termRuns' | 'restoring'>,
  member: Member,
  generation: Generation,
): ForcedRecovery {
  assert(
    generation > state.generation,
    () => `a recovery must raise the generation: ${generation} after ${state.generation}`,
  );
  assert(!state.restoring, () => 'the survivor must have a usable state machine');
  const lastTerm = state.termRuns[state.termRuns.length - 1]?.term ?? 0;
  // Use a fresh term, which no other member of this generation has used or will use.
  const term = Math.max(state.hardState.term, lastTerm) + 1;
  const entry: Entry = {
    index: state.lastIndex + 1,
    term,
    kind: EntryKind.membership,
    data: encodeMembership(createMembership([member])),
  };
  return {
    generation,
    hardState: { term, vote: member.id, commit: state.hardState.commit },
    entries: [entry],
  };
}
