/** Mutants of the scheduled verification of replicas. */
import { tests, type Mutant } from './mutant.js';

const verdictTests = 'cluster/verification/verdict';

export const verificationMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'verify-unfinished-index',
    breaks: 'A key index that is still being built counts as damage',
    file: 'src/shard/checking/replica-checks.ts',
    find: "keyIndex.phase === 'complete'",
    replace: "keyIndex.phase !== 'absent'",
    checks: [tests('shard/checking/hash-tree', 'D630')],
  },
  {
    name: 'verify-trusts-majority',
    breaks: 'Two replicas with the same damage overwrite the intact one',
    file: 'src/cluster/verification/verdict.ts',
    find: "each.root?.damage === '' && ",
    replace: '',
    checks: [tests(verdictTests, 'D631')],
  },
  {
    name: 'verify-stops-all',
    breaks: 'A check takes all voters of a shard out of service',
    file: 'src/cluster/verification/verdict.ts',
    find: 'intactVoters.length > 0 ?',
    replace: 'intactVoters.length >= 0 ?',
    checks: [tests(verdictTests, 'D632')],
  },
  {
    name: 'verify-moves-disputed',
    breaks: 'The controller replaces what may be the only right replica',
    file: 'src/cluster/command-plan.ts',
    find: 'return disputedShards.has(command.shard);',
    replace: 'return false;',
    checks: [tests(verdictTests, 'D633')],
  },
];
