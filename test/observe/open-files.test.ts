import { expect } from 'chai';
import { existsSync } from 'node:fs';
import { checkOpenTableFiles } from '../../src/node/open-files.js';

describe('the open file limit check', () => {
  const tables = { 'num-files-at-level0': 2, 'num-files-at-level6': 499, 'block-cache-usage': 1e9 };

  it('warns when the number of RocksDB table files reaches half of the limit, and gives both numbers and the fix', () => {
    expect(checkOpenTableFiles(tables, 1002)).to.equal(undefined);
    expect(checkOpenTableFiles(tables, 1000))
      .to.include('501 table files')
      .and.to.include('1000 files')
      .and.to.include('LimitNOFILE');
  });

  it('reads the open file limit of this process', () => {
    expect(checkOpenTableFiles({ 'num-files-at-level6': 1 })).to.equal(undefined);
    // The limit can be read only on Linux.
    const isKnown = existsSync('/proc/self/limits');
    const warning = checkOpenTableFiles({ 'num-files-at-level6': 2 ** 40 });
    expect(warning !== undefined).to.equal(isKnown);
  });
});
