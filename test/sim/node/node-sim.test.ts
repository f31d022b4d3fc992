import { expect } from 'chai';
import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { chooseSize } from '../../support/cases.js';

const run = promisify(execFile);

/** The path of the simulator's CLI, with the same extension (.ts or .js) as this file. */
const command = join(
  import.meta.dirname,
  `../../../scripts/sim.${import.meta.filename.endsWith('.ts') ? 'ts' : 'js'}`,
);

/** The number of seeds is fixed, so that every machine runs the same simulations. */
const seeds = chooseSize({ small: 20, full: 36 });
const repeatedSeeds = chooseSize({ small: 2, full: 4 });
/** Each worker process spends seconds on optimising the same code. */
const workers = chooseSize({ small: 1, full: 2 });

describe('the simulation of whole nodes', () => {
  it(`keeps every guarantee through faults in shards, metadata and migrations, and recovers: ${seeds} seeds`, async function () {
    this.timeout(600_000);
    const flags = ['--kind', 'node', '--seeds', String(seeds), '--workers', String(workers)];
    const { stdout } = await run(process.execPath, [...process.execArgv, command, ...flags]);
    expect(stdout).to.match(new RegExp(`: ${seeds} passed, 0 failed`));
    const counted = (what: string): number =>
      Number(new RegExp(`^ +(\\d+)  ${what}$`, 'm').exec(stdout)?.[1] ?? 0);
    // A run in which nothing happens proves nothing.
    const happened = ['write ok', 'read ok', 'restart', 'slot handed over', 'snapshot installed'];
    const later = [
      'batch',
      'calls on a peer connection',
      'peer connection reset',
      'command ok',
      'Redis transaction ok',
      'blocking pop ok',
      'asked a pin',
      'pin handed over',
      'cluster upgraded',
      'damage found',
      'history linearizable',
    ];
    for (const what of [...happened, ...later]) expect(counted(what), what).to.be.greaterThan(0);
  });

  it(`is deterministic: ${repeatedSeeds} seeds produce the same trace in another process`, async function () {
    this.timeout(600_000);
    // Seed 40 once depended on the real clock, through the time budget of a transaction with COPY.
    const flags = [
      '--kind',
      'node',
      '--seed-from',
      '40',
      '--seeds',
      String(repeatedSeeds),
      '--twice',
      '--hashes',
    ];
    const { stdout } = await run(process.execPath, [...process.execArgv, command, ...flags]);
    expect(stdout).to.match(new RegExp(`: ${repeatedSeeds} passed, 0 failed`));
    const hashes = stdout.split('\n').flatMap((line) => /^seed \d+ (\w+)$/.exec(line)?.[1] ?? []);
    expect(new Set(hashes).size).to.equal(repeatedSeeds);
  });
});
