/** Mutants of the link that carries the calls of transactions between shards. */
import { tests, type Mutant } from './mutant.js';

const file = 'src/router/transactions/link.ts';
const checks = [tests('router/transactions/link')];

export const linkMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'txn-unknown-shard-is-removed',
    breaks: 'A round counts as aborted because this node does not know its coordinator yet (T6)',
    file,
    find: 'this.options.view.topology.removedShards.includes(shard)',
    replace: 'findShard(this.options.view.topology, shard) === undefined',
    checks,
  },
  {
    name: 'txn-link-ignores-owners',
    breaks: 'Rounds miss a slot that has moved until the slot map is updated (D31)',
    file,
    find: 'of outcome.owners)',
    replace: 'of outcome.owners.slice(0, 0))',
    checks,
  },
];
