import type { RestoredState } from './options.js';
import { noReplica, type Generation, type Membership } from './types.js';

/**
 * The state of a group that never ran: an empty log and the first membership at index 0. Every first
 * member must be given the same membership, since no entry of the log brings it: two first ones that
 * share no majority would be two groups. A replica added later begins with `membershipOf([])`, and
 * with the generation that its group has by then.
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
