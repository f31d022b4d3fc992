/** Mutants of the lock RPCs. */
import { tests, type Mutant } from './mutant.js';

export const lockRpcMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'lock-trusts-its-mirror',
    breaks: 'A waiter whose ticket was deleted gets the lock (K1)',
    file: 'src/locks/acquisition.ts',
    find: 'await this.host.store.requireTicket(ticket);',
    replace: '',
    checks: [tests('locks/lock-service', 'K1')],
  },
  {
    name: 'try-withdraws-a-held-lock',
    breaks: 'A delayed attempt of TryLock releases the lock that its retry has acquired (K2)',
    file: 'src/locks/lock-store.ts',
    find: "[{ kind: 'revision', key: earlier.key, revision: earlier.revision }]",
    replace: '[]',
    checks: [tests('locks/lock-service', 'K2')],
  },
  {
    name: 'lock-serves-a-divided-queue',
    breaks: 'Tickets are ordered by the revisions of two slots (K3)',
    file: 'src/locks/lock-names.ts',
    find: '|| pinContainsInterval(pin, queue)',
    replace: '|| pin.isPrefix || pinContainsInterval(pin, queue)',
    checks: [tests('locks/lock-service', 'K3')],
  },
  {
    name: 'lock-waiters-take-all-memory',
    breaks: 'Waiters with large values leave no memory for other calls (D380)',
    file: 'src/locks/queue-mirrors.ts',
    find: 'this.waiterBytes >= this.waiterBytesMax',
    replace: 'this.waiterBytes >= Infinity',
    checks: [tests('locks/lock-service', 'D380')],
  },
  {
    name: 'leader-missed-by-a-lagging-mirror',
    breaks: 'GetLeader reports no leader although there is one (D381)',
    file: 'src/api/services/lock-service.ts',
    find: 'fence === 0 && !(await',
    replace: 'fence < 0 && !(await',
    checks: [tests('locks/lock-service', 'D381')],
  },
];
