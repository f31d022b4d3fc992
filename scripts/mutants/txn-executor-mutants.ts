/** Mutants of gRPC transactions and leases over several slots. */
import { tests, type Mutant } from './mutant.js';

const shardTests = tests('shard/transactions/grpc/across-shards');

export const txnExecutorMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'revoke-skips-other-slots',
    breaks: 'A lease ends on its own slot, and leaves its keys in other slots (D174)',
    file: 'src/shard/apply/leases/lease-applier.ts',
    find: 'members.every(({ key }) => this.store.canReach(key)) ? members : undefined',
    replace: 'members.filter(({ key }) => this.store.canReach(key))',
    checks: [shardTests],
  },
  {
    name: 'token-of-the-first-slot',
    breaks: "A transaction's token omits the slots of its other keys (D175)",
    file: 'src/shard/transactions/grpc/txn-executor.ts',
    find: 'records.listPositions([...keys, ...store.changedKeys])',
    replace: 'records.listPositions(keys.slice(0, 1))',
    checks: [shardTests],
  },
];
