import { spawnSync } from 'node:child_process';
import { dirname } from 'node:path';
import { fileURLToPath } from 'node:url';
import { expect } from 'chai';
import { readSkips } from '../../scripts/redis-suite/skips.js';
import { parseUnitOutput } from '../../scripts/redis-suite/unit.js';
import { itWithAllCases } from '../support/cases.js';

const unit = { name: 'type/string', checks: 5 };

describe("the runner of Redis' test suite", () => {
  it('counts tests by outcome, and reports the failures', () => {
    const run = parseUnitOutput(unit, [
      'Testing unit/type/string',
      '[ok]: SET and GET (1) (12 ms)',
      '[ok]: APPEND (0 ms)',
      '[skip]: GETEX',
      '[ignore]: LCS: Tag: slow denied',
      '[err]: STRLEN in tests/unit/type/string.tcl',
      "Expected '1' to be equal to '2'",
      '[ok]: SETRANGE (1 ms)',
      '*** [err]: STRLEN in tests/unit/type/string.tcl',
    ]);
    expect(run).to.deep.equal({
      unit,
      passed: ['SET and GET (1)', 'APPEND', 'SETRANGE'],
      skipped: ['GETEX'],
      failed: 1,
      problems: [
        "[err]: STRLEN in tests/unit/type/string.tcl\n    Expected '1' to be equal to '2'",
      ],
    });
  });

  it('counts tests that did not run as failed', () => {
    const lines = ['[ok]: SET (1 ms)', '[exception]: Executing test client: lost'];
    expect(parseUnitOutput(unit, lines).failed).to.equal(4);
    expect(parseUnitOutput(unit, []).failed).to.equal(5);
  });

  itWithAllCases('fails in CI if there is no tclsh', () => {
    const script = fileURLToPath(new URL('../../scripts/redis-suite.js', import.meta.url));
    const { status, stderr } = spawnSync(process.execPath, [script], {
      env: { PATH: dirname(script), CI: 'true' },
      encoding: 'utf8',
    });
    expect(stderr).to.include("Redis' tests cannot run here, and CI is set: spawn tclsh ENOENT");
    expect(status).to.equal(1);
  });

  it('has a reason for each skipped test', () => {
    for (const [name, reason] of readSkips()) expect(reason, name).to.match(/\w/);
  });
});
