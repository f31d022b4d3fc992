/** Mutants of gRPC transactions and leases over several slots. */
import { tests, type Mutant } from './mutant.js';

const retryTests = tests('shard/txn-executor/retries');
const shardTests = tests('shard/txn-executor/across-shards');

export const txnExecutorMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'round-forgets-its-own-sessions',
    breaks: 'A retry in the same round is executed again (T7)',
    file: 'src/shard/txn-executor/txn-executor.ts',
    find: 'records.setRecord(key, KeyKind.session, session.clientId, encodeSessionRecord(remembered));',
    replace: 'encodeSessionRecord(remembered);',
    checks: [retryTests],
  },
  {
    name: 'results-rebuilt-across-slots',
    breaks: "A retry gets the first slot's revision for the keys of all slots (T7)",
    file: 'src/shard/apply/sessions.ts',
    find: "if (result.kind !== 'transaction') return withoutValues(result);",
    replace: "if (result.kind !== 'transaction' || hasWritten) return withoutValues(result);",
    checks: [retryTests],
  },
  {
    name: 'revoke-skips-other-slots',
    breaks: 'A lease ends on its own slot, and leaves its keys in other slots (D174)',
    file: 'src/shard/apply/leases/lease-applier.ts',
    find: 'members.every(({ key }) => this.store.canReach(key)) ? members : undefined',
    replace: 'members.filter(({ key }) => this.store.canReach(key))',
    checks: [shardTests],
  },
  {
    name: 'session-keeps-the-need-for-a-round',
    breaks: 'A revoke with a session never ends a lease with keys in other slots (D174)',
    file: 'src/shard/apply/command-applier.ts',
    find: 'if (spansSlots(result)) return result;',
    replace: 'spansSlots(result);',
    checks: [shardTests],
  },
  {
    name: 'token-of-the-first-slot',
    breaks: "A transaction's token omits the slots of its other keys (D175)",
    file: 'src/shard/txn-executor/txn-executor.ts',
    find: 'records.listPositions([...keys, ...store.changedKeys])',
    replace: 'records.listPositions(keys.slice(0, 1))',
    checks: [shardTests],
  },
];
