/** Mutants of the detection and repair of damaged collections. */
import { tests, type Mutant } from './mutant.js';

const writeTests = 'shard/checking/damaged-writes';
const checkerTests = 'shard/checking/collection-checker';

export const damageMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'damage-stored-as-empty',
    breaks: 'A write that finds fewer records than the metadata counts stores what it has found',
    file: 'src/shard/values/damage.ts',
    find: 'if (counted !== found) throw',
    replace: 'if (counted < found) throw',
    checks: [tests(writeTests, 'D520')],
  },
  {
    name: 'damage-checked-under-lock',
    breaks: 'A check reads a collection of which a round may have written only some pieces',
    file: 'src/shard/checking/collection-checker.ts',
    find: 'while (gate.isKeyLocked(this.slot, key))',
    replace: 'while (gate.isKeyLocked(this.slot, key) && this.slot < 0)',
    checks: [tests(checkerTests, 'D521')],
  },
  {
    name: 'repair-revives-garbage',
    breaks: 'A repair brings back stream entries that were trimmed',
    file: 'src/shard/checking/inspect-stream.ts',
    find: 'if (isGarbage(stored, id)) continue;',
    replace: '',
    checks: [tests(checkerTests, 'D522')],
  },
  {
    name: 'repair-of-changed-key',
    breaks: 'A repair stores the counts of an earlier version of the key',
    file: 'src/shard/checking/repair-job.ts',
    find: 'value.revision === inspected.revision',
    replace: 'value.revision >= inspected.revision',
    checks: [tests(checkerTests, 'D523')],
  },
  {
    name: 'repair-keeps-cached-ranks',
    breaks: 'ZRANK stays wrong after the repair of a sorted set',
    file: 'src/shard/apply/commands/command-applier.ts',
    find: 'if (isSortedSetRepair(writeSet)) this.state.repairedSlots.push(slot);',
    replace: 'isSortedSetRepair(writeSet);',
    checks: [tests(checkerTests, 'D524')],
  },
  {
    name: 'commit-from-half-moved-collection',
    breaks: 'A job commits what it has derived from a collection that a pin had half moved',
    file: 'src/shard/executor/optimistic-executor.ts',
    find: 'checkOwnershipAfterRead(machine, admitted) !== undefined ||',
    replace: 'checkOwnershipAfterRead(machine, admitted) === null ||',
    checks: [tests('shard/executor/pinned-during-read', 'D525')],
  },
];
