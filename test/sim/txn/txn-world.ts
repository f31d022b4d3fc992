/** What the clients of the transaction simulation share, and the plans of its runs. */
import type { Operation } from '../../../src/testing/history/history.js';
import type { Coverage } from '../coverage.js';
import type { NodePlan } from '../node/plan.js';
import type { NodeWorld } from '../node/sim-node.js';
import { SimRandom } from '../random.js';
import { drawWatchPlan } from '../watch/watch-world.js';

export const txnCovered = [
  'Txn ok',
  'Txn condition not met',
  'MULTI ok',
  'script ok',
  'single-key operation ok',
  'transaction failed',
  'transaction unknown',
  'transfer ok',
  'transfer repeated',
  'total read',
  'total backed up',
  'key persisted',
  'key expired before PERSIST',
  'round prepared',
  'round finished as committed',
  'round finished as aborted',
  'status asked',
  'locks loaded',
  'call dropped',
  'reply dropped',
  'call delayed',
  'call duplicated',
  'killed after a step',
] as const;

export interface TxnWorld {
  readonly sim: NodeWorld;
  readonly coverage: Coverage<(typeof txnCovered)[number]>;
  /** The list-append transactions of all clients. */
  readonly history: Operation[];
  /** Returns a greater number on each call, which orders the events of one virtual instant too. */
  readonly nextNumber: () => number;
}

export function createTxnWorld(sim: NodeWorld, coverage: TxnWorld['coverage']): TxnWorld {
  let last = 0;
  return { sim, coverage, history: [], nextNumber: () => ++last };
}

/** The plans of the watch simulation reshard often, and every third one loses no node. */
export function drawTxnPlan(seed: number): NodePlan {
  const plan = drawWatchPlan(seed);
  const random = new SimRandom(seed ^ 0x7c4a1);
  const tags = random.shuffled(['a', 'b', 'c', 'd', 'e', 'f']).slice(0, random.integer(3, 5));
  // A round needs about ten messages in a row, so with the slowest links almost none would commit.
  const links = { ...plan.links, delayMaxMs: Math.min(plan.links.delayMaxMs, 30) };
  return { ...plan, tags, links, clients: 1 };
}
