import { expect } from 'chai';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { ResultLog, uncompactedResultsMax } from '../../scripts/runner/results.js';

describe('the log of results', () => {
  it("keeps the release suite's results and the latest of other units when it has grown long", () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-test-'));
    const path = join(directory, 'results.jsonl');
    const release = [1, 2].map((seed) => ({ suite: 'release', unit: 'a', seed }));
    const quick = Array.from({ length: uncompactedResultsMax - 2 }, (_, seed) => ({
      suite: 'quick',
      unit: 'a',
      seed,
    }));
    const open = (results: readonly object[]): ResultLog => {
      writeFileSync(path, results.map((result) => `${JSON.stringify(result)}\n`).join(''));
      return new ResultLog(path);
    };
    try {
      expect(open([...release, ...quick]).read()).to.have.length(uncompactedResultsMax);
      const other = { suite: 'ci', unit: 'a' };
      expect(open([other, ...release, ...quick]).read()).to.deep.equal([
        other,
        ...release,
        quick.at(-1),
      ]);
    } finally {
      rmSync(directory, { recursive: true });
    }
  });
});
