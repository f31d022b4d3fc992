/** Mutants of the receipt buffer, which keeps the receipts of forwarded jobs out of the slots. */
import { tests, type Mutant } from './mutant.js';

const checks = [tests('shard/apply/sessions/receipt-buffer')];
const buffer = 'src/shard/apply/sessions/receipt-buffer.ts';
const receipts = 'src/shard/apply/sessions/receipts.ts';
const levelChecks = [tests('resp/execution/lost-replies', 'D964')];

export const receiptBufferMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'apply-ignores-buffered-receipt',
    breaks: 'A job whose receipt is buffered is applied again (D960)',
    file: receipts,
    find: 'buffered.sequence >= receipt.sequence',
    replace: 'buffered.sequence > receipt.sequence',
    checks,
  },
  {
    name: 'executor-ignores-buffered-receipt',
    breaks: 'A job of one slot is not answered from its buffered receipt (D960)',
    file: 'src/shard/executor/job-receipts.ts',
    find: 'machine.receiptBuffer.find(sessionId)',
    replace: 'undefined',
    checks,
  },
  {
    name: 'round-ignores-buffered-receipt',
    breaks: 'A job of a round is not answered from its buffered receipt (D960)',
    file: 'src/shard/transactions/participant/participant-reader.ts',
    find: 'query.recordKind === KeyKind.session',
    replace: 'query.recordKind === KeyKind.session && slot < 0',
    checks: [tests('resp/execution/any-keys', 'D960')],
  },
  {
    name: 'receipts-not-written-back',
    breaks: 'A slot migrates without its buffered receipts (D961)',
    file: 'src/shard/apply/shard-machine.ts',
    find: 'copiedSlots.length > 0',
    replace: "command.kind === 'pin'",
    checks,
  },
  {
    name: 'receipts-not-written-back-for-pin',
    breaks: 'A pin lacks the buffered receipts of its hash slot (D961)',
    file: 'src/shard/apply/shard-machine.ts',
    find: 'copiedSlots.length > 0',
    replace: "command.kind === 'step'",
    checks,
  },
  {
    name: 'moving-slot-buffers-receipt',
    breaks: 'A receipt that is stored during a migration stays behind (D961)',
    file: receipts,
    find: 'isSmall && usesBuffer(state.slot(slot))',
    replace: 'isSmall',
    checks,
  },
  {
    name: 'late-finish-overwrites-receipt',
    breaks: "A round's finish overwrites the receipt of its session's next job (D962)",
    file: buffer,
    find: 'if (old !== undefined && old.sequence > receipt.sequence) return false;',
    replace: '',
    checks,
  },
  {
    name: 'buffered-receipt-expires-early',
    breaks: 'A buffered receipt is dropped before its lifetime has passed (D963)',
    file: buffer,
    find: 'notAfterMs < logTimeMs',
    replace: 'notAfterMs <= logTimeMs',
    checks,
  },
  {
    name: 'receipt-buffered-below-its-level',
    breaks: 'A leader logs a receipt that the previous release cannot read (D964)',
    file: 'src/resp/execution/job-sessions.ts',
    find: "features.has('receiptBuffer')",
    replace: 'features.level > 0',
    checks: levelChecks,
  },
];
