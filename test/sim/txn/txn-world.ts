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
  'forwarded one-phase commit applied',
  'forwarded one-phase commit rejected',
  'pipeline answered by its receipt',
  'pipeline stopped by an inquiry',
  'receipt buffered',
  'receipt buffer full',
  'total read',
  'total backed up',
  'key persisted',
  'key expired before PERSIST',
  'some keys expired before PERSIST',
  'backlog moved',
  'backlog read',
  'backlog read by range',
  'backlog backed up',
  'round prepared',
  'round finished as committed',
  'round finished as aborted',
  'job restarted as heavy',
  'light round turned away',
  'heavy job of one slot',
  'both lanes running',
  'job locked after conflicts',
  'job executed again under locks',
  'several pieces committed',
  'several pieces aborted',
  'piece applied to a pin',
  'piece applied during a migration',
  'pieces installed by a snapshot',
  'leader died while storing pieces',
  'leader died while applying pieces',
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
  /**
   * A Lua comment that makes this run's scripts new to the process, which caches scripts and notes
   * those that leave their slot. Without it, a run would depend on the runs before it.
   */
  readonly scriptSuffix: string;
}

let worldCount = 0;

export function createTxnWorld(sim: NodeWorld, coverage: TxnWorld['coverage']): TxnWorld {
  let last = 0;
  const scriptSuffix = ` -- ${String(++worldCount).padStart(9)}`;
  return { sim, coverage, scriptSuffix, history: [], nextNumber: () => ++last };
}

/** The plans of the watch simulation reshard often, and every third one loses no node. */
export function drawTxnPlan(seed: number): NodePlan {
  const plan = drawWatchPlan(seed);
  const random = new SimRandom(seed ^ 0x7c4a1);
  const tags = random.shuffled(['a', 'b', 'c', 'd', 'e', 'f']).slice(0, random.integer(3, 5));
  // A round needs a dozen messages and three syncs in a row, so most runs must be fast to have many.
  const slowestMs = random.pick([3, 3, 8, 30]) ?? 0;
  const limit = (ms: number): number => Math.min(ms, slowestMs);
  const { links, disk, applyMaxMs, operations } = plan;
  const migrationMs = (operations.get('migration begun') ?? 0) * random.integer(1, 4);
  return {
    ...plan,
    tags,
    clients: 1,
    links: {
      ...links,
      delayMaxMs: limit(links.delayMaxMs),
      loss: links.loss / 4,
      reset: random.pick([0, 0.002, 0.01]) ?? 0,
    },
    disk: { ...disk, syncMaxMs: limit(disk.syncMaxMs) },
    applyMaxMs: limit(applyMaxMs),
    operations: new Map(operations).set('migration begun', migrationMs),
  };
}
