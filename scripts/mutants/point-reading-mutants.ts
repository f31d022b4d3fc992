/** These mutants change how restore points are checked, merged and chosen. */
import { tests, type Mutant } from './mutant.js';

export const pointReadingMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'point-pack-is-not-verified',
    breaks: 'A damaged pack of a restore point is accepted (D690)',
    file: 'src/backup/points/point-log.ts',
    find: 'hashBytes(bytes) !== sha256',
    replace: 'bytes.length === 0',
    checks: [tests('backup/points/format')],
  },
  {
    name: 'point-chain-is-not-checked',
    breaks: 'The points of two different logs are combined (D691)',
    file: 'src/backup/points/point-log.ts',
    find: 'point.previousHash !== previous.hash',
    replace: 'point.number !== previous.number + 1',
    checks: [tests('backup/points/format')],
  },
  {
    name: 'whole-copy-keeps-earlier-points',
    breaks: 'A restore point brings back flushed keys (D692)',
    file: 'src/backup/points/merge-changes.ts',
    find: 'run.number >= (this.replacedAt.get(slot) ?? 0)',
    replace: 'run.number >= 0',
    checks: [tests('backup/points/merge')],
  },
  {
    name: 'point-key-counts-are-not-checked',
    breaks: 'A restore point that lacks a key is restored (D693)',
    file: 'src/backup/points/materialize.ts',
    find: 'changes.slots.get(slot)?.state?.keys',
    replace: 'keys',
    checks: [tests('backup/points/merge')],
  },
  {
    name: 'damaged-point-is-skipped',
    breaks: 'A restore silently uses the point before a damaged one (D694)',
    file: 'src/backup/points/choose-point.ts',
    find: 'intact?.number === wanted',
    replace: 'intact !== undefined && intact.number <= wanted',
    checks: [tests('backup/points/choice')],
  },
];
