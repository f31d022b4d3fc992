/** Mutants of ordered pipelines, and of blocking commands over several slots. */
import { tests, type Mutant } from './mutant.js';

const pipelineTests = tests('resp/connection/ordered-pipelines');
const snapshotTests = tests('router/snapshot-read');
const onePhaseTests = tests('shard/apply/one-phase-commit');

export const plainPortMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'pipeline-ordered-by-slot',
    breaks: 'A pipelined command overtakes one on another slot (D178)',
    file: 'src/resp/connection/pipeline.ts',
    find: 'this.isOrdered || this.context.client.database !== 0',
    replace: 'this.context.client.database !== 0',
    checks: [pipelineTests],
  },
  {
    name: 'snapshot-sees-later-write',
    breaks: 'MGET mixes old and new values (D191)',
    file: 'src/shard/reads/key-check.ts',
    find: 'value.revision <= change && !isDue',
    replace: '!isDue',
    checks: [snapshotTests],
  },
  {
    name: 'one-phase-ignores-locks',
    breaks: 'MSET writes to a slot that a transaction has locked (T10)',
    file: 'src/shard/apply/commands/command-applier.ts',
    find: '(slot) => state.locks.has(slot)',
    replace: '() => false',
    checks: [onePhaseTests],
  },
  {
    name: 'one-phase-ignores-receipt',
    breaks: 'A forwarded pipeline that arrives after its inquiry is applied twice (D141)',
    file: 'src/shard/apply/commands/command-applier.ts',
    find: "if (isSettled(state, slot, receipt)) return refused('tooManySlots');",
    replace: '',
    checks: [tests('resp/execution/forwarded-writes')],
  },
  {
    name: 'pipeline-fails-with-dead-shard',
    breaks: 'A dead shard fails the pipelined commands that do not need it (D179)',
    file: 'src/resp/connection/batch-step.ts',
    find: 'isOrdered && mayNeedOtherSlots',
    replace: '!isOrdered && mayNeedOtherSlots',
    checks: [pipelineTests],
  },
];
