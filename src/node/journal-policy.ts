/**
 * Returns whether this node must record changed keys for restore points, and the size and age
 * limits of that journal.
 */
import { isReaderNode } from '../meta/topology/readers.js';
import { getSetting } from '../meta/topology/settings.js';
import type { Topology } from '../meta/topology/topology.js';
import { MiB } from '../runtime/bytes.js';
import type { JournalPolicy } from '../shard/history/journal/journal-retention.js';

export function getJournalPolicy(topology: Topology, node: number): JournalPolicy {
  const { pointIntervalMs, pointTakenMs = 0, pointSinceMs = 0 } = topology.backups ?? {};
  return {
    // A read replica never leads a shard, so nobody would read its journal.
    isWanted: pointIntervalMs !== undefined && !isReaderNode(topology, node),
    bytesMax: getSetting(topology.settings, 'backupJournalMib') * MiB,
    // The clock of `backup run` may be ahead, so a point's time is capped at the time of its report.
    newestPointMs: Math.min(pointTakenMs, pointSinceMs),
  };
}
