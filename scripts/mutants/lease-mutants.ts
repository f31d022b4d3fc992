/** Mutants of leases and of `quorate recover advance`. */
import { tests, type Mutant } from './mutant.js';

const applierTests = tests('shard/expiry/leases/lease-applier');
const timerTests = tests('shard/expiry/leases/lease-timers');
const advanceTests = tests('shard/expiry/leases/advance');

export const leaseMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'expiry-beats-a-renewal',
    breaks: 'A lease expires although a renewal precedes the expiry in the log (L1)',
    file: 'src/shard/expiry/leases/lease-timers.ts',
    find: 'ifRenewal: renewal }',
    replace: 'ifRenewal: 0 * renewal }',
    checks: [timerTests],
  },
  {
    name: 'lease-deletes-a-detached-key',
    breaks: 'A lease deletes a key that its transaction wrote again without it (D158)',
    file: 'src/shard/apply/leases/lease-codec.ts',
    find: ' && value.ordinal === member.ordinal',
    replace: '',
    checks: [applierTests],
  },
  {
    name: 'advance-during-a-migration',
    breaks: 'Advancing a migrating slot leaves a gap that its target waits for (D160)',
    file: 'src/shard/apply/commands/apply-advance.ts',
    find: 'slotState.ownership === SlotOwnership.owned',
    replace: 'slotState.ownership !== SlotOwnership.absent',
    checks: [advanceTests],
  },
  {
    name: 'leased-put-before-the-upgrade',
    breaks: 'A put with a lease reaches an older leader, which ignores the lease (D16)',
    file: 'src/api/services/kv-service.ts',
    find: 'if (readsLeaseMembers(write.operation)) this',
    replace: "if (write.operation.kind === 'revoke') this",
    checks: [tests('api/leases')],
  },
];
