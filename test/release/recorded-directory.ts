/** Data directories that releases have left (scripts/record-release.ts), and a cluster over a copy of one. */
import { execFileSync } from 'node:child_process';
import { mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { projectRoot } from '../../scripts/project-root.js';
import { LocalCluster } from '../../src/testing/local-cluster.js';
import { QuorateClient } from '../../src/client/index.js';
import type { Recorded } from './recorded-state.js';

export const recordsFolder = 'test/data/releases';

/**
 * The data names the addresses of its node: client, peer and HTTP port follow one another from here. Below
 * all ports that tests choose by chance.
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

/** Runs with today's program over the data of a release. `wallMs`: the time at which its clock begins. */
export async function withRecordedDirectory(
  release: string,
  options: {
    readonly wallMs: (recorded: Recorded) => number;
    readonly flags?: Readonly<Record<string, string>>;
  },
  run: (opened: Opened) => Promise<void>,
): Promise<void> {
  const file = join(projectRoot, recordsFolder, release);
  const recorded = readRecord(release);
  const directory = mkdtempSync(join(tmpdir(), 'quorate-test-'));
  let cluster: LocalCluster | undefined;
  let client: QuorateClient | undefined;
  try {
    execFileSync('tar', ['-xzf', `${file}.tar.gz`, '-C', directory]);
    cluster = await LocalCluster.start({
      nodes: 1,
      directory,
      basePort,
      redis: true,
      execArguments: [...process.execArgv, '--import', clockFrom(options.wallMs(recorded))],
      ...(options.flags === undefined ? {} : { flags: options.flags }),
    });
    client = new QuorateClient({ endpoints: cluster.endpoints });
    await run({ recorded, cluster, client, endpoint: cluster.endpoints[0] ?? '', directory });
  } finally {
    client?.close();
    await cluster?.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}

/** The copy of the topology that the release's node has written: nodes send one another the same document. */
export function recordedTopology(release: string): unknown {
  const archive = join(projectRoot, recordsFolder, `${release}.tar.gz`);
  return JSON.parse(execFileSync('tar', ['-xzOf', archive, 'node-1/topology.json']).toString());
}

/** A module for --import: the process's wall clock begins at `wallMs`. */
export function clockFrom(wallMs: number): string {
  const code = `const now = Date.now; const ahead = ${wallMs} - now(); Date.now = () => now() + ahead;`;
  return `data:text/javascript,${encodeURIComponent(code)}`;
}
