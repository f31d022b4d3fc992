import { expect } from 'chai';
import { mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import {
  costLinePattern,
  createCostRecord,
  formatRanking,
  keptRecordsMax,
} from '../../scripts/file-costs.js';

describe('the costs of test files', () => {
  it('get a new record for each run, which displaces only the oldest', () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-test-'));
    try {
      const paths = Array.from({ length: keptRecordsMax + 3 }, (_, hour) =>
        createCostRecord(directory, new Date(hour * 3_600_000)),
      );
      const kept = readdirSync(directory).map((name) => join(directory, name));
      expect(kept).to.have.members(paths.slice(3));
    } finally {
      rmSync(directory, { recursive: true });
    }
  });

  it('are ranked by CPU time, of which the total and the first twenty are shown', () => {
    const [heading, ...lines] = formatRanking(
      Array.from({ length: 25 }, (_, n) => ({
        part: 'tests',
        file: `file-${n}`,
        cpuSeconds: n,
        wallSeconds: 100 - n,
      })),
    );
    expect(heading).to.equal('25 test files took 300 s of CPU. The most expensive:');
    expect(lines).to.have.length(20);
    expect(lines[0]).to.equal('   24.0 s CPU    76.0 s wall  file-24 (tests)');
    expect(lines[19]).to.match(costLinePattern).and.include('file-5 ');
  });

  it('have no ranking after a run without test files', () => {
    expect(formatRanking([])).to.deep.equal([]);
  });
});
