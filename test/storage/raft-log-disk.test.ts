import { expect } from 'chai';
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { mock } from 'node:test';
import { realDisk } from '../../storage/index.js';
import { segmentSizes } from '../../src/node/infrastructure.js';

const intMax = 2 ** 31 - 1;

describe('the file access of the Raft log', () => {
  it('reads a segment file of more than 2 GiB completely, by using several read calls', async () => {
    const directory = fs.mkdtempSync(join(tmpdir(), 'quorate-disk-'));
    const lengths: number[] = [];
    const read = mock.method(fs, 'read', (...args: unknown[]) => {
      const [, , , length, , done] = args;
      if (typeof length !== 'number' || typeof done !== 'function') throw new TypeError('read');
      lengths.push(length);
      // Skip the actual read, so that the large buffer is only reserved and never touched.
      done(null, length);
    });
    syncBuiltinESMExports();
    try {
      const file = await realDisk.create(join(directory, 'segment'));
      const size = intMax + 100;
      expect((await file.read(0, size)).byteLength).to.equal(size);
      expect(lengths.reduce((sum, length) => sum + length)).to.equal(size);
      expect(Math.max(...lengths)).to.be.at.most(intMax);
      await file.close();
    } finally {
      read.mock.restore();
      syncBuiltinESMExports();
      fs.rmSync(directory, { recursive: true });
    }
  });

  it('R45: passes on the error of a failed sync, and of a directory that it cannot create', async () => {
    const directory = fs.mkdtempSync(join(tmpdir(), 'quorate-disk-'));
    const failure = new Error('input/output error');
    const sync = mock.method(fs, 'fsync', (_: number, done: (error: Error) => void) =>
      done(failure),
    );
    syncBuiltinESMExports();
    try {
      const file = await realDisk.create(join(directory, 'segment'));
      expect(await file.truncateDurably(0).catch((error: unknown) => error)).to.equal(failure);
      await file.close();
      const belowFile = join(directory, 'segment', 'log');
      expect(await realDisk.makeDirectory(belowFile).catch(String)).to.include('ENOTDIR');
    } finally {
      sync.mock.restore();
      syncBuiltinESMExports();
      fs.rmSync(directory, { recursive: true });
    }
  });

  it('limits segments to 2 GiB even if --segment-mib is larger', () => {
    const logKeptMib = 32;
    expect(segmentSizes({ segmentMib: 4096, logKeptMib }).segmentBytes).to.equal(2 ** 31);
    expect(segmentSizes({ segmentMib: 64, logKeptMib }).segmentBytes).to.equal(2 ** 26);
  });
});
