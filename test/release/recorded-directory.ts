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
import { warmHosts } from '../processes/support/node-hosts.js';
import { QuorateCommand } from '../processes/support/quorate-command.js';
import type { Recorded } from './recorded-state.js';

export const recordsFolder = 'test/data/releases';

/**
 * The recorded node's client port; its peer and HTTP ports follow. The ports are fixed because the
 * data contains them, and are below the range that tests allocate. Test files run in parallel, so every
 * test that starts a node on these ports belongs in directories.test.ts.
 */
export const basePort = 8417;

export const releases: readonly string[] = readdirSync(join(projectRoot, recordsFolder)).flatMap(
  (file) => /^(\w+)\.tar\.gz$/.exec(file)?.[1] ?? [],
);

export interface Opened {
  readonly recorded: Recorded;
  readonly cluster: LocalCluster;
  readonly client: QuorateClient;
  readonly quorate: QuorateCommand;
  readonly endpoint: string;
  /** Holds the unpacked archive: `node-1`, and `backup` from 0.2.0 on. */
  readonly directory: string;
  /** Stops the node, and removes the directory. */
  readonly close: () => Promise<void>;
}

export function readRecord(release: string): Recorded {
  const file = join(projectRoot, recordsFolder, `${release}.json`);
  return JSON.parse(readFileSync(file, 'utf8')) as Recorded;
}

/** Unpacks a release's archive into a temporary directory, which the caller must remove. */
export function unpackArchive(release: string): string {
  const archive = join(projectRoot, recordsFolder, `${release}.tar.gz`);
  const directory = mkdtempSync(join(tmpdir(), 'quorate-test-'));
  execFileSync('tar', ['--no-same-owner', '-xzf', archive, '-C', directory]);
  return directory;
}

interface OpenOptions extends Partial<LocalClusterOptions> {
  /** Returns the time at which the node's wall clock starts. */
  readonly wallMs: (recorded: Recorded) => number;
  /** The timeout of the client's calls, if the default does not suit the node. */
  readonly clientTimeoutMs?: number;
}

/** Starts the current build on a copy of a release's data. */
export async function openRecordedDirectory(
  release: string,
  { wallMs, clientTimeoutMs, ...options }: OpenOptions,
): Promise<Opened> {
  const recorded = readRecord(release);
  const directory = unpackArchive(release);
  const removeData = (): void => {
    rmSync(directory, { recursive: true, force: true });
  };
  try {
    const cluster = await LocalCluster.start({
      launcher: warmHosts,
      nodes: 1,
      directory,
      basePort,
      redis: true,
      execArguments: [...process.execArgv, '--import', clockFrom(wallMs(recorded))],
      ...options,
    });
    const client = new QuorateClient({
      endpoints: cluster.endpoints,
      ...(clientTimeoutMs !== undefined && { timeoutMs: clientTimeoutMs }),
    });
    const close = async (): Promise<void> => {
      client.close();
      await cluster.stop();
      removeData();
    };
    const quorate = new QuorateCommand(cluster.endpoints);
    const endpoint = cluster.endpoints[0] ?? '';
    return { recorded, cluster, client, quorate, endpoint, directory, close };
  } catch (error) {
    removeData();
    throw error;
  }
}

export async function withRecordedDirectory(
  release: string,
  options: OpenOptions,
  run: (opened: Opened) => Promise<void>,
): Promise<void> {
  const opened = await openRecordedDirectory(release, options);
  try {
    await run(opened);
  } finally {
    await opened.close();
  }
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

/**
 * Returns environment variables that give processes a common wall clock, which shows `wallMs` at the
 * time of this call. `speed` is its rate relative to real time.
 */
export function shareClock(wallMs: number, { speed = 1 } = {}): Readonly<Record<string, string>> {
  const code = `const now = Date.now; Date.now = () => ${wallMs} + Math.floor((now() - ${Date.now()}) * ${speed});`;
  const module = `data:text/javascript,${encodeURIComponent(code)}`;
  return { NODE_OPTIONS: `${process.env['NODE_OPTIONS'] ?? ''} --import=${module}` };
}
