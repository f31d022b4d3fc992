import type { RestoredState } from './options.js';
import { noReplica, type Generation, type Membership } from './types.js';

/**
 * Returns the initial state of a new group: an empty log and the first membership at index 0. All founding
 * members must get the same membership, because no log entry carries it and disjoint majorities would form
 * two groups. A replica that is added later starts with `createMembership([])` and the group's current
 * generation.
 */
export function newGroupState(membership: Membership, generation: Generation = 0): RestoredState {
  return {
    generation,
    hardState: { term: 0, vote: noReplica, commit: 0 },
    firstIndex: 1,
    lastIndex: 0,
    termRuns: [{ from: 0, term: 0 }],
    memberships: [{ index: 0, membership }],
    tail: [],
    appliedIndex: 0,
    restoring: false,
  };
}
