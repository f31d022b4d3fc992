/**
 * Builds the warnings of `quorate cluster status` about followers that are catching up, and about
 * writes slowed by compaction.
 */
import { MiB } from '../runtime/bytes.js';
import type { CatchUpStatus } from '../group/catch-ups.js';
import type { Host } from '../group/host.js';
import { metadataGroup } from '../meta/topology/topology.js';

export function listCatchUpWarnings(host: Host): readonly string[] {
  const warnings = host.allGroups().flatMap(({ id, catchUps }) => {
    const name = id === metadataGroup ? 'the metadata group' : `shard ${id}`;
    return catchUps.status().map((status) => `${name} ${describeCatchUp(status)}`);
  });
  if (host.throttle.isThrottling('proposal'))
    warnings.push('compaction lags, so writes are slowed: write less, or add nodes');
  return warnings;
}

function describeCatchUp({ node, phase }: CatchUpStatus): string {
  switch (phase.kind) {
    case 'snapshot':
      return `keeps its log for node ${node}, which receives a snapshot (${Math.round(phase.sentBytes / MiB)} MiB sent)`;
    case 'log':
      return `keeps its log for node ${node}, which is ${phase.entriesBehind} entries behind after a snapshot`;
    case 'givenUp':
      return `stopped keeping its log for node ${node}, because ${phase.reason}`;
  }
}
