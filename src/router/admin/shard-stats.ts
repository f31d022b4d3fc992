/** Builds the stats that a shard's leader reports about its slots and its outgoing migrations. */
import type { ExportFigures, ShardFiguresReply, SlotFigures } from '../../../proto/messages.js';
import type { MigrationStats } from '../../cluster/migration/spec.js';
import type { Shard } from '../../shard/shard.js';

export function buildShardStats(
  slots: ReturnType<Shard['slotStats']>,
  exports: Iterable<readonly [id: number, MigrationStats]>,
  withSlots: boolean,
): ShardFiguresReply {
  const stats = Array.from(slots, ({ slot, state, operationsPerSecond }): SlotFigures => {
    const { keys, bytes } = state;
    return { slot, keys, bytes, operationsPerSecond };
  });
  const sum = (field: Exclude<keyof SlotFigures, 'slot'>): number =>
    stats.reduce((total, each) => total + each[field], 0);
  return {
    keys: sum('keys'),
    bytes: sum('bytes'),
    operationsPerSecond: sum('operationsPerSecond'),
    slots: withSlots ? stats.toSorted((a, b) => a.slot - b.slot) : [],
    exports: Array.from(exports, buildExportStats),
  };
}

/** Builds the stats of one outgoing migration. */
function buildExportStats([migrationId, stats]: readonly [number, MigrationStats]): ExportFigures {
  const { bytes: bytesSent, records: recordsSent, freezes, stallReason, ...rest } = stats;
  const sorted = freezes.toSorted((a, b) => a - b);
  const percentile = (share: number): number =>
    sorted[Math.min(sorted.length - 1, Math.floor(share * sorted.length))] ?? 0;
  return {
    migrationId,
    ...rest,
    trouble: stallReason,
    bytesSent,
    recordsSent,
    freezes: sorted.length,
    freezeMsMedian: ((sorted[(sorted.length - 1) >> 1] ?? 0) + percentile(0.5)) / 2,
    freezeMsP99: percentile(0.99),
    freezeMsMax: sorted.at(-1) ?? 0,
  };
}
