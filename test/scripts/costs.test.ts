import { expect } from 'chai';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { estimateSeconds, readCosts } from '../../scripts/runner/costs.js';
import { orderUnits } from '../../scripts/runner/queue.js';
import { formatCost } from '../../scripts/runner/report.js';
import { defineProgram, defineTests } from '../../scripts/suites.js';

describe('the order of units in a fresh clone', () => {
  const units = [
    ...['raft/a', 'processes/b', 'sim/txn/c', 'release/d'].map((file) => defineTests(file)),
    defineProgram('check', ['true']),
  ];

  function orderBy(lines: readonly string[]): string {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-test-'));
    try {
      writeFileSync(join(directory, 'costs.txt'), lines.join('\n'));
      const costs = readCosts(join(directory, 'costs.txt'));
      const ordered = orderUnits(units, new Map(), (unit) => estimateSeconds(unit, costs));
      return ordered.map(({ name }) => name).join(' ');
    } finally {
      rmSync(directory, { recursive: true });
    }
  }

  it('follows the kind of each unit if none has been measured', () => {
    expect(orderBy([])).to.equal('release/d check sim/txn/c processes/b raft/a');
  });

  it('follows the recorded wall times, and ignores stale and unreadable lines', () => {
    const lines = [
      formatCost({ unit: 'deleted', cpuSeconds: 900, wallSeconds: 900 }),
      formatCost({ unit: 'check', cpuSeconds: 40, wallSeconds: 25 }),
      '=======',
      'many s CPU 0.1 s wall release/d',
      formatCost({ unit: 'raft/a', cpuSeconds: 1, wallSeconds: 200 }),
    ];
    expect(orderBy(lines)).to.equal('raft/a release/d sim/txn/c check processes/b');
  });
});
