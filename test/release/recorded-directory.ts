/**
 * Starts clusters on copies of the data directories recorded from releases
 * (scripts/record-release.ts).
 */
import { execFileSync } from 'node:child_process';
import { mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { projectRoot } from '../../scripts/project-root.js';
import { LocalCluster, type LocalClusterOptions } from '../../src/testing/local-cluster.js';
import { QuorateClient } from '../../src/client/index.js';
import type { Recorded } from './recorded-state.js';

export const recordsFolder = 'test/data/releases';

/**
 * The recorded node's client port; its peer and HTTP ports follow. The ports are fixed because the
 * data contains them, and are below the range that tests allocate.
 */
export const basePort = 8417;

export const releases: readonly string[] = readdirSync(join(projectRoot, recordsFolder))
  .filter((file) => file.endsWith('.tar.gz'))
  .map((file) => file.replace('.tar.gz', ''));

export interface Opened {
  readonly recorded: Recorded;
  readonly cluster: LocalCluster;
  readonly client: QuorateClient;
  readonly endpoint: string;
  /** Holds the unpacked archive: `node-1`, and `backup` from 0.2.0 on. */
  readonly directory: string;
}

export function readRecord(release: string): Recorded {
  const file = join(projectRoot, recordsFolder, `${release}.json`);
  return JSON.parse(readFileSync(file, 'utf8')) as Recorded;
}

/** Runs a callback on a temporary copy of a release's archive. */
export async function withUnpackedArchive(
  release: string,
  run: (directory: string) => Promise<void>,
): Promise<void> {
  const archive = join(projectRoot, recordsFolder, `${release}.tar.gz`);
  const directory = mkdtempSync(join(tmpdir(), 'quorate-test-'));
  try {
    execFileSync('tar', ['--no-same-owner', '-xzf', archive, '-C', directory]);
    await run(directory);
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}

/** Runs the current build on a release's data. The node's wall clock starts at `wallMs`. */
export async function withRecordedDirectory(
  release: string,
  {
    wallMs,
    ...options
  }: Partial<LocalClusterOptions> & { readonly wallMs: (recorded: Recorded) => number },
  run: (opened: Opened) => Promise<void>,
): Promise<void> {
  const recorded = readRecord(release);
  await withUnpackedArchive(release, async (directory) => {
    const cluster = await LocalCluster.start({
      nodes: 1,
      directory,
      basePort,
      redis: true,
      execArguments: [...process.execArgv, '--import', clockFrom(wallMs(recorded))],
      ...options,
    });
    const client = new QuorateClient({ endpoints: cluster.endpoints });
    try {
      await run({ recorded, cluster, client, endpoint: cluster.endpoints[0] ?? '', directory });
    } finally {
      client.close();
      await cluster.stop();
    }
  });
}

/**
 * Returns the topology cached by the release's node, which is the same document that nodes
 * exchange.
 */
export function recordedTopology(release: string): unknown {
  const archive = join(projectRoot, recordsFolder, `${release}.tar.gz`);
  return JSON.parse(execFileSync('tar', ['-xzOf', archive, 'node-1/topology.json']).toString());
}

/** Returns a module for --import that makes the process's wall clock start at `wallMs`. */
export function clockFrom(wallMs: number): string {
  const code = `const now = Date.now; const ahead = ${wallMs} - now(); Date.now = () => now() + ahead;`;
  return `data:text/javascript,${encodeURIComponent(code)}`;
}
