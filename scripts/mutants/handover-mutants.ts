/** Mutants of the rules that keep damaged replicas agreed on who owns a slot. */
import { tests, type Mutant } from './mutant.js';

const driverTests = 'cluster/damaged-migration';
const stepTests = 'shard/migration/damaged-replicas';

export const handoverMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'damaged-replica-keeps-slot',
    breaks: 'A replica whose totals differ keeps a slot that the others have handed over (D750)',
    file: 'src/shard/apply/commands/apply-migration.ts',
    find: 'if (!isAsExpected) target.state.mismatchedSlots.push(target.slot);',
    replace: 'if (!isAsExpected) return;',
    checks: [tests(driverTests, 'D750')],
  },
  {
    name: 'handover-after-a-thaw',
    breaks: 'A late handover gives away a slot that has taken writes since its freeze (D750)',
    file: 'src/shard/apply/commands/apply-migration.ts',
    find: 'found === undefined || found.migration.freezeIndex !== args.freezeIndex',
    replace: 'found === undefined',
    checks: [tests(stepTests, 'D750')],
  },
  {
    name: 'damaged-replica-not-promoted',
    breaks: 'A replica with another key count misses the promotion of its standby (D751)',
    file: 'src/router/admin/migration-steps.ts',
    find: "features.has('risingTokens') ? 'promoteAtFloor' : 'unconditionalPromote'",
    replace: "features.has('risingTokens') ? 'promote' : 'promote'",
    checks: [tests('shard/migration/standby-steps', 'D751')],
  },
  {
    name: 'driver-does-not-compare',
    breaks: 'A slot is handed over to a copy that differs from it (D752)',
    file: 'src/cluster/migration/driver.ts',
    find: 'if (mismatched.length > 0) return',
    replace: 'if (mismatched.length < 0) return',
    checks: [tests(driverTests, 'D752')],
  },
  {
    name: 'sealed-copy-deleted-unconfirmed',
    breaks: 'A damaged leader deletes the copy to which its followers have given the slot (D753)',
    file: 'src/cluster/migration/driver.ts',
    find: 'if (sealed.length > 0) await',
    replace: 'if (sealed.length < 0) await',
    checks: [tests(driverTests, 'D753')],
  },
  {
    name: 'automatic-request-forces-repair',
    breaks: 'The request of a node overwrites a replica although the autopilot is off (D754)',
    file: 'src/cluster/verification/group-check.ts',
    find: 'request: findRepairRequest(record),',
    replace: 'request: findRepairRequest(record) ?? record.request,',
    checks: [tests('cluster/verification/check-requests', 'D754')],
  },
];
