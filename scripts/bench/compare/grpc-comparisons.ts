/** The comparisons over gRPC, which `npm run bench -- --vs NAME` selects. */
import type { CommitBuild } from '../../../jepsen/build-commit.js';
import { requirePrograms } from '../required-programs.js';
import type { ComparedStore } from '../stores/compared-store.js';
import { startEtcd } from '../stores/etcd-cluster.js';
import { startQuorate, startWithTls, type QuorateOptions } from '../stores/quorate-cluster.js';
import { buildManyKeyTables } from './many-key-tables.js';
import { scaleKeyCount, type ComparisonOptions } from './rounds.js';
import { buildSingleKeyTable } from './single-key-table.js';
import { requireParity, runComparison, type ComparisonTable, type Competitor } from './tables.js';

const h2loadPackage = { h2load: 'nghttp2-client' };

function defineVariant(
  name: string,
  options: QuorateOptions = {},
  start: typeof startQuorate = startQuorate,
): Competitor<ComparedStore> {
  return { name, start: (directory, shards) => start(directory, { ...options, shards }) };
}

function buildAllTables(options: ComparisonOptions): readonly ComparisonTable<ComparedStore>[] {
  return [
    ...buildManyKeyTables(scaleKeyCount(options)),
    buildSingleKeyTable({ withBatches: true }),
  ];
}

export function compareWithEtcd(options: ComparisonOptions): Promise<void> {
  requirePrograms({ etcd: 'etcd-server', ...h2loadPackage });
  const base = { name: 'etcd', start: startEtcd };
  const tables = buildAllTables(options);
  return runComparison({ base, measured: defineVariant('Quorate'), tables }, options);
}

/** Compares this build with that of a commit. Each uses its own client library. */
export function compareWithCommit(
  name: string,
  { server, client }: CommitBuild,
  options: ComparisonOptions,
): Promise<void> {
  requirePrograms(h2loadPackage);
  const base = defineVariant(name, { program: server, library: client, flags: { http2: 'lean' } });
  const tables = buildAllTables(options).map(requireParity);
  return runComparison({ base, measured: defineVariant('this build'), tables }, options);
}

function compareVariants(
  base: Competitor<ComparedStore>,
  measured: Competitor<ComparedStore>,
  options: ComparisonOptions,
): Promise<void> {
  requirePrograms(h2loadPackage);
  const tables = [buildSingleKeyTable({ withBatches: false })];
  return runComparison({ base, measured, tables }, options);
}

/** Compares grpc-js with Quorate's own HTTP/2 implementation. */
export const compareHttp2Implementations = (options: ComparisonOptions): Promise<void> =>
  compareVariants(
    defineVariant('node', { flags: { http2: 'node' } }),
    defineVariant('lean'),
    options,
  );

export const compareTls = (options: ComparisonOptions): Promise<void> =>
  compareVariants(defineVariant('plain'), defineVariant('TLS', {}, startWithTls), options);

/** Compares TLS without and with authorization, for which requests carry an auth token. */
export const compareAuthorization = (options: ComparisonOptions): Promise<void> =>
  compareVariants(
    defineVariant('TLS', {}, startWithTls),
    defineVariant('rights', { withRights: true }, startWithTls),
    options,
  );
