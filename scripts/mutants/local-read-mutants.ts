/** Mutants of the reads that a round makes from local replicas before it reserves their slots. */
import { tests, type Mutant, type TestCheck } from './mutant.js';

const coordinator = 'src/shard/transactions/coordinator';
const views = 'src/shard/transactions/participant/replica-views.ts';
const viewTests = [tests('shard/transactions/replica-views', 'T18')];
const roundTests = (titles: string): readonly TestCheck[] => [
  tests('shard/transactions/local-reads', titles),
];

export const localReadMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'local-read-ignores-layout',
    breaks: 'A round reads a local slot whose records a pin or a snapshot has replaced (T18)',
    file: views,
    find: 'machine.layoutVersion === layoutVersion',
    replace: 'machine.layoutVersion >= layoutVersion',
    checks: viewTests,
  },
  {
    name: 'local-read-during-write',
    breaks: 'A round reads local records of a batch that is not published yet (T18)',
    file: views,
    find: '!machine.isBeingWritten(version.slot) &&',
    replace: '',
    checks: viewTests,
  },
  {
    name: 'local-read-never-reserved',
    breaks: 'A round takes its local reads as confirmed without asking the leaders (T19)',
    file: `${coordinator}/local-reads.ts`,
    find: 'await this.options.reserve(keys);',
    replace: '',
    checks: roundTests('T19'),
  },
  {
    name: 'local-read-of-pinned-key',
    breaks: 'A local read is confirmed although its key has moved to a pin (T19)',
    file: `${coordinator}/coordinator-reader.ts`,
    find: 'this.find(key)?.slot !== getAt(heads, at).slot',
    replace: 'false',
    checks: roundTests('to a pin'),
  },
  {
    name: 'local-read-fails-a-job',
    breaks: 'A job fails with an error that stems from an outdated local read (T20)',
    file: `${coordinator}/round.ts`,
    find: "return kind !== 'wounded' ||",
    replace: "return kind === 'conflict' ||",
    checks: roundTests('executor throws'),
  },
  {
    name: 'local-read-loops',
    breaks: 'A heavy job that loops on an outdated local read is not stopped (T20)',
    file: `${coordinator}/round.ts`,
    find: 'if (isReserving)',
    replace: 'if (isReserving && !this.isHeavy)',
    checks: roundTests('stops a heavy job'),
  },
  {
    name: 'local-loads-never-yield',
    breaks: 'A script whose keys are at hand holds the event loop',
    file: `${coordinator}/coordinator-reader.ts`,
    find: ' && !this.slice.isUsedUp',
    replace: '',
    checks: [tests('shard/transactions/bystanders', 'when keys at hand')],
  },
  {
    name: 'local-queries-never-yield',
    breaks: 'A command whose elements are at hand holds the event loop',
    file: `${coordinator}/round-queries.ts`,
    find: ' || slice.isUsedUp',
    replace: '',
    checks: [tests('shard/transactions/bystanders', 'when elements at hand')],
  },
  {
    name: 'local-read-repeated',
    breaks: 'A job reads locally again after an unconfirmed round, and so can starve (T20)',
    file: `${coordinator}/round.ts`,
    find: 'batch.mayReadLocally ? openView : undefined',
    replace: 'openView',
    checks: roundTests('another coordinator'),
  },
];
