/** Mutants of the quarantine and the rebuild of damaged replicas. */
import { tests, type Mutant } from './mutant.js';

const groupTests = 'group/quarantine';

export const quarantineMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'quarantine-not-synced',
    breaks: 'A damaged replica serves reads again after a power cut',
    file: 'src/group/quarantine.ts',
    find: '{ sync: true }',
    replace: '{ sync: false }',
    checks: [tests(groupTests, 'D640')],
  },
  {
    name: 'quarantine-is-handed-leadership',
    breaks: 'A leader stops its writes to transfer its leadership to a damaged replica',
    file: 'raft/roles/leader.ts',
    find: 'if (target.quarantine !== undefined) return false;',
    replace: '',
    checks: [tests(groupTests, 'D641')],
  },
  {
    name: 'quarantine-rebuilds-needed-voter',
    breaks: 'A voter gives up its state while the group needs it for a quorum',
    file: 'raft/roles/rebuilds.ts',
    find: 'if (!isDispensable) return;',
    replace: '',
    checks: [tests(groupTests, 'D642')],
  },
  {
    name: 'quarantine-survives-recovery',
    breaks: 'A forced recovery restarts a group from a damaged replica without a warning',
    file: 'src/group/stopped-node.ts',
    find: "const usable = reason === '';",
    replace: 'const usable = !state.restoring;',
    checks: [tests(groupTests, 'D643')],
  },
];
