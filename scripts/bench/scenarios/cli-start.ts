/** `--only cli-start` compares the CPU time of short commands from the CLI's bundle and from the separate modules. */
import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { loadBundle } from '../../../src/cli/load-bundle.js';
import { printTable } from '../../../src/cli/output.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { projectRoot } from '../../project-root.js';
import { median } from '../median.js';
import { readChildCpuSeconds } from '../process-figures.js';

const cli = join(projectRoot, 'dist/src/cli/quorate.js');
/** Linux counts CPU time in steps of 10 ms, so a round repeats its command. */
const runsPerRound = 5;
const commandTimeoutMs = 60_000;

function runCli(args: readonly string[], variables: NodeJS.ProcessEnv): void {
  execFileSync(process.execPath, [cli, ...args], {
    env: { ...process.env, ...variables },
    timeout: commandTimeoutMs,
  });
}

/** Returns the CPU time of one run in milliseconds, as the mean of a round. */
function measureRound(args: readonly string[], variables: NodeJS.ProcessEnv): number {
  const startSeconds = readChildCpuSeconds();
  for (let run = 0; run < runsPerRound; run++) runCli(args, variables);
  return ((readChildCpuSeconds() - startSeconds) * 1000) / runsPerRound;
}

function compareCommand(
  args: readonly string[],
  variables: NodeJS.ProcessEnv,
  turns: number,
): string[] {
  const rounds = Array.from({ length: turns }, () => ({
    bundledMs: measureRound(args, { ...variables, QUORATE_UNBUNDLED: '' }),
    unbundledMs: measureRound(args, { ...variables, QUORATE_UNBUNDLED: '1' }),
  }));
  const ratios = rounds.map(({ bundledMs, unbundledMs }) => bundledMs / unbundledMs);
  return [
    args.slice(0, 2).join(' '),
    median(rounds.map(({ bundledMs }) => bundledMs)).toFixed(0),
    median(rounds.map(({ unbundledMs }) => unbundledMs)).toFixed(0),
    median(ratios).toFixed(2),
    `${Math.min(...ratios).toFixed(2)} to ${Math.max(...ratios).toFixed(2)}`,
  ];
}

export async function measureCliStart({ turns }: { readonly turns: number }): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-cli-start-'));
  const cluster = await LocalCluster.start({ nodes: 1, shards: 1, directory, basePort: 0 });
  try {
    const variables = { QUORATE_ENDPOINTS: cluster.endpoints.join(',') };
    const backups = join(directory, 'backups');
    runCli(['kv', 'put', 'key', 'value'], variables);
    runCli(['backup', 'create', backups], variables);
    const commands = [
      ['kv', 'get', 'key'],
      ['cluster', 'status'],
      ['backup', 'list', backups],
    ];
    console.log(`The code cache is ${loadBundle().isCacheUsed ? 'used' : 'not used'}.`);
    printTable(
      ['command', 'CPU ms bundled', 'CPU ms unbundled', 'ratio', 'spread'],
      commands.map((args) => compareCommand(args, variables, turns)),
    );
  } finally {
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}
