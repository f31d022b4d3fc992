import { expect } from 'chai';
import { MiB } from '../../src/runtime/bytes.js';
import { listIndexMemoryWarnings } from '../../src/node/index-memory.js';

describe("the warning about the memory of the engine's indexes", () => {
  const check = (indexMib: number): readonly string[] =>
    listIndexMemoryWarnings({ 'estimate-table-readers-mem': indexMib * MiB }, 2048);

  it("appears above a quarter of the node's memory, with both sizes and the remedy", () => {
    expect(check(512)).to.deep.equal([]);
    expect(check(513).join()).to.contain("513 of this node's 2048 MiB").and.contain('add memory');
  });

  it('does not appear for an engine without tables', () => {
    expect(listIndexMemoryWarnings({}, 2048)).to.deep.equal([]);
  });
});
