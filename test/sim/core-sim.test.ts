import { expect } from 'chai';
import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { runCoreSim } from './group/core-sim.js';
import { coreKind } from './kinds.js';
import { chooseSize } from '../support/cases.js';

const run = promisify(execFile);

/** The path of the simulator's CLI, with the same extension (.ts or .js) as this file. */
const command = join(
  import.meta.dirname,
  `../../scripts/sim.${import.meta.filename.endsWith('.ts') ? 'ts' : 'js'}`,
);

function simulate(...flags: readonly string[]): Promise<{ stdout: string }> {
  return run(process.execPath, [...process.execArgv, command, ...flags]);
}

const seeds = chooseSize({ small: 300, full: 500 });
const repeatedSeeds = chooseSize({ small: 30, full: 100 });

describe('the fault simulation of one Raft group', () => {
  it(`keeps every invariant through ${seeds} seeds that together inject every kind of fault`, async function () {
    this.timeout(600_000);
    const { stdout } = await simulate('--seeds', String(seeds), '--workers', '2');
    expect(stdout).to.match(
      new RegExp(`${seeds} seeds of 20 virtual seconds.*: ${seeds} passed, 0 failed`),
    );
    // The simulator itself requires every event only of a longer run.
    for (const what of coreKind.covered)
      expect(stdout, what).to.match(new RegExp(`^ +[1-9]\\d*  ${what}$`, 'm'));
  });

  it(`is deterministic: ${repeatedSeeds} seeds produce the same trace in another process`, async function () {
    this.timeout(600_000);
    const here = Array.from({ length: repeatedSeeds }, (_, seed) => hashOf(seed));
    const { stdout } = await simulate(
      '--seeds',
      String(repeatedSeeds),
      '--seed-from',
      '0',
      '--hashes',
    );
    const there = stdout.split('\n').flatMap((line) => /^seed (\d+) (\w+)$/.exec(line)?.[2] ?? []);
    expect(there).to.deep.equal(here);
    expect(new Set(here).size).to.equal(repeatedSeeds);
  });

  it('rejects invalid arguments with the reason and the usage text', async () => {
    const error = await simulate('--seeds', '1', '--seconds', '0').then(
      () => undefined,
      (reason: unknown) => reason,
    );
    expect(String(error)).to.match(/--seconds must be a whole number of at least 1, got 0/);
    expect(String(error)).to.match(/usage: npm run sim/);
  });
});

function hashOf(seed: number): string {
  return runCoreSim({ seed, seconds: 20, traceLines: 0 }).hash;
}
