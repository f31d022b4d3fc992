import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, dirname, join } from 'node:path';
import { expect } from 'chai';
import { defaultServerEntryPoint } from '../../../src/testing/local-cluster.js';

describe('the server entry point', () => {
  it('starts through a symbolic link to its directory', () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-entry-'));
    try {
      const current = join(directory, 'current');
      symlinkSync(dirname(defaultServerEntryPoint), current);
      const program = join(current, basename(defaultServerEntryPoint));
      const said = execFileSync(process.execPath, [program, '--help'], { encoding: 'utf8' });
      expect(said).to.include('Usage: quorate server');
    } finally {
      rmSync(directory, { recursive: true, force: true });
    }
  });
});
