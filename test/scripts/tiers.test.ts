import { expect } from 'chai';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { runProgram, type ProcessResult } from '../../scripts/run-program.js';
import {
  toCompiledPath,
  findTierProblems,
  listTestFiles,
  listRotatingFiles,
} from '../../scripts/test-files.js';
import { tiers } from '../../scripts/tiers.js';

describe('the test tiers', () => {
  it('run every test file', () => {
    const files = listTestFiles();
    expect(findTierProblems(files)).to.deep.equal([]);
    const words = Object.values(tiers)
      .flat(3)
      .flatMap(({ command }) => command);
    const rotating = [...listRotatingFiles('integration'), ...listRotatingFiles('compat')];
    const isRotated = (file: string): boolean =>
      process.env['ROTATE'] === '1' && rotating.includes(file);
    // `npm run test:arm64` runs the tests that need an emulator.
    const native = files.filter((file) => !file.startsWith('arm64/'));
    expect(words).to.include.members(native.filter((file) => !isRotated(file)).map(toCompiledPath));
  });

  it('report a test file that belongs to no tier', () => {
    const files = [...listTestFiles(), 'novel/thing'];
    expect(findTierProblems(files)).to.deep.equal(['novel/thing has no tier']);
  });

  it('fail in CI when a test is skipped without being on the allowlist', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-test-'));
    const file = join(directory, 'skips.test.mjs');
    writeFileSync(file, "it('needs a program', function () { this.skip(); });");
    const run = (ci: string | undefined): Promise<ProcessResult> =>
      runProgram([process.execPath, 'node_modules/mocha/bin/mocha.js', file], { CI: ci });
    try {
      const [local, inCi] = await Promise.all([run(undefined), run('true')]);
      expect(local).to.include({ code: 0 });
      expect(local.output).to.match(/0 passed, 0 failed, 1 skipped\n$/);
      expect(inCi).to.include({ code: 1 });
      expect(inCi.output).to.match(/allowed-skips.ts: needs a program\n0 passed, 1 failed\n$/);
    } finally {
      rmSync(directory, { recursive: true });
    }
  });
});
