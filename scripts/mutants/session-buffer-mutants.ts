/** Mutants of the session buffer, which keeps the results of busy clients out of the slots. */
import { tests, type Mutant } from './mutant.js';

const checks = [tests('shard/apply/sessions/session-buffer')];
const sessions = 'src/shard/apply/sessions/stored-sessions.ts';

export const sessionBufferMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'buffer-not-written-back-for-export',
    breaks: 'A slot migrates without its buffered sessions (D192)',
    file: sessions,
    find: 'command.step.slots.map(({ slot }) => slot)',
    replace: '[]',
    checks,
  },
  {
    name: 'session-never-encoded',
    breaks: 'A changed session record is not encoded at the end of its log entry (D590)',
    file: 'src/shard/apply/state/working-state.ts',
    find: 'this.changedSessions.set(record, { slot, clientId, session });',
    replace: '',
    checks: [tests('shard/apply/sessions/session-bursts', 'D590')],
  },
  {
    name: 'buffer-expires-early',
    breaks: 'A buffered session is dropped while a retry is still allowed (R53)',
    file: 'src/shard/apply/sessions/session-buffer.ts',
    find: 'session.lastNotAfterMs >= logTimeMs',
    replace: 'session.lastNotAfterMs > logTimeMs',
    checks,
  },
];
