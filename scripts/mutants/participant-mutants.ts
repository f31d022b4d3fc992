/** Mutants of the participant of transactions. Those named `txn-no-` remove a rule of the protocol. */
import { tests, type Mutant } from './mutant.js';

export const participantMutants: readonly Mutant[] = [
  {
    name: 'txn-grant-during-work',
    section: 'service',
    breaks: 'A round reads a slot while a job is running there (D170)',
    file: 'src/shard/slot-waits/slot-turns.ts',
    find: '!this.workCounts.has(slot) && ',
    replace: '',
    checks: [tests('shard/transactions/slot-turns', 'D170')],
  },
  {
    name: 'txn-no-turn',
    section: 'service',
    breaks: 'The next round gets a slot before the waiting writes (D171)',
    file: 'src/shard/transactions/participant/reservations.ts',
    find: 'for (const slot of event.prepared.slots) turns.giveTurn(slot);',
    replace: '',
    checks: [tests('shard/transactions/slot-turns', 'D171')],
  },
];
