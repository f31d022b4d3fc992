/** Mutants of the layers above Raft: backups, write outcomes, sessions, reads and migrations. */
import { tests, type Mutant } from './mutant.js';

const writeOutcomeTests = tests('group/outcomes');
const groupReadTests = tests('group/reads');
const sessionTests = tests('shard/apply/sessions/sessions');
const migrationStepTests = tests('shard/migration/migration');
const sessionCopyTests = tests('shard/migration/migration-content', 'R76|R70');
const slotCopyTests = tests('shard/migration/migration-content', 'copy of a migrating slot');
const migrationPropertyTests = tests('shard/migration/migration.property');
const consistentCutTests = tests('cluster/backup-snapshot');
const migrationReadTests = tests('shard/migration/migration-reads');

export const serviceMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'backup-without-the-end-of-the-log',
    breaks: 'A backup lacks a write that was in flight when the shard paused writes (D50)',
    file: 'src/shard/export/backup-snapshot.ts',
    find: '(await this.barrier?.applied) ?? false',
    replace: 'this.isActive',
    checks: [consistentCutTests],
  },
  // ---- outcomes
  {
    name: 'unknown-reported-as-failed',
    breaks: 'A write counts as not applied when its leader steps down (R52, D04)',
    file: 'src/group/proposals.ts',
    find: "for (const { done } of waiters) done({ kind: 'unknown', reason });",
    replace:
      "for (const { done } of waiters) done({ kind: 'notApplied', reason: 'failAsOverwritten' });",
    checks: [writeOutcomeTests],
  },
  {
    name: 'answer-of-another-entry',
    breaks: 'A write gets the result of another entry at its index (R51)',
    file: 'src/group/proposals.ts',
    find: 'if (waiter.term === term) {',
    replace: 'if (waiter.term > 0) {',
    checks: [tests('group/proposals')],
  },

  {
    name: 'run-over-a-newer-value',
    breaks: 'An optimistic commit overwrites a value that changed after it was read (D43)',
    file: 'src/shard/apply/commands/command-applier.ts',
    find: "if ((this.values.read(slot, key)?.revision ?? 0) !== revision) return 'changed';",
    replace: 'this.values.read(slot, key);',
    checks: [tests('shard/executor/optimistic-executor')],
  },
  {
    name: 'expiry-without-a-revision',
    breaks:
      'A key keeps its revision when only its expiry changes, so a migration may restore the old expiry (D20)',
    file: 'src/shard/apply/commands/apply-mutation.ts',
    find: '{ ...old, ...change, expiresAtMs,',
    replace: '{ ...old, expiresAtMs,',
    checks: [tests('shard/apply/machine.property')],
  },
  {
    name: 'retry-under-a-new-sequence',
    breaks: 'A client reports in-flight sequence numbers as finished (R50)',
    file: 'src/client/session-tracker.ts',
    find: 'while (!this.unfinishedSequences.has(this.lowestUnfinished)) this.lowestUnfinished += 1;',
    replace: 'this.lowestUnfinished = this.nextSequence - 1;',
    checks: [tests('client/session-tracker')],
  },
  {
    name: 'expired-session-applied',
    breaks: 'A write is applied after its `not_after_ms` (D21)',
    file: 'src/shard/apply/sessions/sessions.ts',
    find: "if (session.notAfterMs < logTimeMs) return { kind: 'refused', refusal: 'sessionExpired' };",
    replace: '',
    checks: [sessionTests],
  },
  {
    name: 'log-time-goes-back',
    breaks: 'A new leader with a slow clock turns log time back (D22)',
    file: 'src/shard/apply/commands/command-applier.ts',
    find: 'this.state.logTimeMs = Math.max(this.state.logTimeMs, command.logTimeMs);',
    replace: 'this.state.logTimeMs = command.logTimeMs;',
    checks: [tests('shard/expiry/expiry')],
  },
  {
    name: 'kept-expiry-below-its-level',
    breaks: 'A leader logs a put that nodes of the previous release cannot apply (D886)',
    file: 'src/shard/writes/round-only-writes.ts',
    find: 'keepsExpiry(each) || ',
    replace: '(keepsExpiry(each) && writes.length < 0) || ',
    checks: [tests('shard/expiry/expiry')],
  },

  // ---- reads
  {
    name: 'lease-not-checked-after-the-wait',
    breaks: 'The lease is not checked again before the reply (R30)',
    file: 'src/shard/reads/shard-reads.ts',
    find: '} else if (lease?.isLeaseValid() === false) {',
    replace: '} else if (lease === null) {',
    checks: [tests('shard/shard')],
  },
  {
    name: 'read-before-it-is-applied',
    breaks: 'A read does not wait for its read index (R13)',
    file: 'src/group/reads.ts',
    find: 'const ready = this.confirmedReads.filter((each) => each.index <= applied);',
    replace: 'const ready = this.confirmedReads.splice(0);',
    checks: [groupReadTests],
  },
  {
    name: 'read-context-used-twice',
    breaks: 'A late answer confirms a newer read (D08)',
    file: 'src/group/reads.ts',
    find: '${++this.contextCount}`',
    replace: '${this.contextCount}`',
    checks: [groupReadTests],
  },
  {
    name: 'slot-not-checked-after-the-read',
    breaks: 'Ownership is not checked again after a read (D23)',
    file: 'src/shard/reads/shard-reads.ts',
    find: 'if (!isServing(state) || (now === slot && state.epoch !== before.epoch))\n    return',
    replace: 'if (state.epoch > before.epoch + 1_000_000) return',
    checks: [migrationReadTests],
  },

  // ---- migrations
  {
    name: 'ownership-not-checked-in-apply',
    breaks: 'Apply accepts writes to a slot that has moved away (R75)',
    file: 'src/shard/apply/commands/command-applier.ts',
    find: 'const { slot, rejection: routingRejection } = resolveWriteSlot(write, this.state);',
    replace:
      'const { slot } = resolveWriteSlot(write, this.state); const routingRejection = undefined;',
    checks: [migrationStepTests, migrationPropertyTests],
  },
  {
    name: 'target-serves-before-the-handover',
    breaks: 'The target serves before the handover (R71)',
    file: 'src/shard/migration/slot-state.ts',
    find: 'return ownership === SlotOwnership.owned || ownership === SlotOwnership.exporting;',
    replace:
      'return ownership === SlotOwnership.owned || ownership === SlotOwnership.exporting || ownership === SlotOwnership.ready;',
    checks: [migrationStepTests, migrationReadTests, migrationPropertyTests],
  },
  {
    name: 'handover-without-the-last-changes',
    breaks: 'The target reports ready before it has the last changes (R70)',
    file: 'src/shard/apply/commands/apply-migration.ts',
    find: 'if (found?.migration.copied !== true || found.migration.through !== change) return;',
    replace: 'if (found?.migration.copied !== true) return;',
    checks: [migrationStepTests, migrationPropertyTests],
  },
  {
    name: 'handover-of-another-freeze',
    breaks: 'A report from an earlier freeze completes the handover (D30)',
    file: 'src/shard/apply/commands/apply-migration.ts',
    find: 'if (found?.slot.change !== args.change || logTimeMs !== args.logTimeMs) return undefined;',
    replace: 'if (found === undefined) return undefined;',
    checks: [migrationStepTests, migrationPropertyTests],
  },
  {
    name: 'contents-not-compared',
    breaks: 'The target takes over a slot although its copy differs from the source (D32)',
    file: 'src/shard/apply/commands/apply-migration.ts',
    find: 'if (hasSameTotals(slot, args)) {',
    replace: 'if (slot.keys >= 0) {',
    checks: [migrationStepTests],
  },
  {
    name: 'sessions-not-copied',
    breaks: 'The copy of a slot lacks its session records (R76)',
    file: 'src/shard/export/slot-export.ts',
    find: '[KeyKind.value, KeyKind.session],',
    replace: '[KeyKind.value, KeyKind.value],',
    checks: [migrationStepTests, sessionCopyTests],
  },
  {
    name: 'older-copy-overwrites-newer',
    breaks: 'The copy replaces a newer record (R78)',
    file: 'src/shard/apply/commands/apply-migration.ts',
    find: 'if (change <= known || change <= state.readTombstone(slot, kind, key)) return;',
    replace: 'if (change <= state.readTombstone(slot, kind, key)) return;',
    checks: [slotCopyTests, migrationPropertyTests],
  },
  {
    name: 'hint-with-a-lower-epoch-believed',
    breaks: 'A late hint with a lower epoch changes the owner of a slot (D31, R74)',
    file: 'src/cluster/cluster-view.ts',
    find: 'if (owner.epoch > epoch)',
    replace: 'if (owner.epoch > 0)',
    checks: [tests('cluster/cluster-view')],
  },
  {
    name: 'forwarded-twice',
    breaks: 'A node forwards a request that another node has forwarded (D41)',
    file: 'src/router/router.ts',
    find: 'address === undefined || redirect || forwarded) {',
    replace: 'address === undefined || redirect) {',
    checks: [tests('router/forwarding/forwarding')],
  },
];
