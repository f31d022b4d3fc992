/** The comparisons over gRPC, which `npm run bench -- --vs NAME` selects. */
import type { CommitBuild } from '../../../jepsen/build-commit.js';
import type { ComparedStore } from '../stores/compared-store.js';
import { requireEtcd, startEtcd } from '../stores/etcd-cluster.js';
import { startQuorate, type QuorateOptions } from '../stores/quorate-cluster.js';
import { buildManyKeyTables } from './many-key-tables.js';
import { scaleKeyCount, type ComparisonOptions } from './rounds.js';
import { requireParity, runComparison, type Competitor } from './tables.js';

function defineVariant(name: string, options: QuorateOptions = {}): Competitor<ComparedStore> {
  return { name, start: (directory, shards) => startQuorate(directory, { ...options, shards }) };
}

export function compareWithEtcd(options: ComparisonOptions): Promise<void> {
  requireEtcd();
  const base: Competitor<ComparedStore> = {
    name: 'etcd',
    start: (directory) => startEtcd(directory),
  };
  const tables = buildManyKeyTables(scaleKeyCount(options));
  return runComparison({ base, measured: defineVariant('Quorate'), tables }, options);
}

/** Compares this build with that of a commit. Each uses its own client library. */
export function compareWithCommit(
  name: string,
  { server, client }: CommitBuild,
  options: ComparisonOptions,
): Promise<void> {
  const base = defineVariant(name, { program: server, library: client, flags: { http2: 'lean' } });
  const tables = buildManyKeyTables(scaleKeyCount(options)).map(requireParity);
  return runComparison({ base, measured: defineVariant('this build'), tables }, options);
}
