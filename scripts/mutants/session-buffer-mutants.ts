/** Mutants of the session buffer, which keeps the results of busy clients out of the slots. */
import { tests, type Mutant } from './mutant.js';

const checks = [tests('shard/session-buffer')];
const sessions = 'src/shard/apply/stored-sessions.ts';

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
    name: 'buffer-not-written-back-for-pin',
    breaks: 'A key is pinned without its buffered sessions (D192)',
    file: sessions,
    find: '[slotOf(command.step.key)]',
    replace: '[slotOf(command.step.key)].slice(1)',
    checks,
  },
  {
    name: 'buffer-writes-back-only-results',
    breaks: 'A late duplicate is applied again after its slot has moved (D192)',
    file: sessions,
    find: '    const old = readRecord(state, slot, buffered.clientId);',
    replace:
      'if (buffered.toRecord(slot).entries.length === 0) continue; const old = readRecord(state, slot, buffered.clientId);',
    checks,
  },
  {
    name: 'buffer-used-while-exporting',
    breaks: 'A write during the copy leaves its session behind (D192)',
    file: sessions,
    find: 'ownership === SlotOwnership.owned &&',
    replace: 'ownership !== SlotOwnership.absent &&',
    checks,
  },
  {
    name: 'buffer-used-with-pins',
    breaks: 'A write to a pin leaves its session behind (D192)',
    file: sessions,
    find: 'pins.length === 0',
    replace: 'pins.length >= 0',
    checks,
  },
  {
    name: 'buffer-holds-transactions',
    breaks: 'A round cannot see that its transaction was already applied (T7)',
    file: sessions,
    find: '!isSingleKey(write.operation)',
    replace: '!isSingleKey(write.operation) && slot < 0',
    checks,
  },
  {
    name: 'buffer-expires-early',
    breaks: 'A buffered session is dropped while a retry is still allowed (R53)',
    file: 'src/shard/apply/session-buffer.ts',
    find: 'session.lastNotAfterMs >= logTimeMs',
    replace: 'session.lastNotAfterMs > logTimeMs',
    checks,
  },
  {
    name: 'imported-sessions-taken-for-absent',
    breaks: 'A batch ignores the session records that it has just imported (R76)',
    file: 'src/shard/apply/prefetch-planner.ts',
    find: ' || this.newInstancesBySlot !== undefined) return false;',
    replace: ') return false;',
    checks: [tests('shard/migration/packed-chunks')],
  },
  {
    name: 'buffer-below-its-level',
    breaks: 'A leader opens the session buffer while replicas run an older version (D16)',
    file: 'src/shard/writes/shard-writes.ts',
    find: 'this.options.level() < sessionBufferLevel',
    replace: 'sessionBufferLevel < 0',
    checks,
  },
];
