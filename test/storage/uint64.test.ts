import { execFileSync } from 'node:child_process';
import { expect } from 'chai';
import { joinUint64 } from '../../storage/uint64.js';

describe('a 64-bit integer joined from two 32-bit halves', () => {
  it('is exact around 2^31 and 2^32', () => {
    for (const value of [0, 2 ** 31 - 1, 2 ** 31, 2 ** 32 - 1, 2 ** 32, Number.MAX_SAFE_INTEGER])
      expect(joinUint64(Math.floor(value / 2 ** 32), value % 2 ** 32)).to.equal(value);
  });

  it('is stored as a V8 small integer when the Raft log reads a term', () => {
    const script = `
      import { ByteSource } from '${import.meta.resolve('../../storage/raft-log/bytes.js')}';
      process.stdout.write(String(%IsSmi(new ByteSource(Buffer.of(7, 0, 0, 0, 0, 0, 0, 0)).u64())));`;
    const flags = ['--allow-natives-syntax', '--input-type=module', '--eval', script];
    expect(execFileSync(process.execPath, flags).toString()).to.equal('true');
  });
});
