import { expect } from 'chai';
import fs from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { mock } from 'node:test';
import { readTopologyCache, writeTopologyCache } from '../../src/cluster/topology-cache.js';
import { emptyTopology } from '../../src/meta/topology/topology.js';

describe('the topology cache file', () => {
  it('R45: fsyncs the new file before it replaces the old one, and the directory afterwards', () => {
    const directory = fs.mkdtempSync(join(tmpdir(), 'quorate-topology-'));
    const versions: (number | undefined)[] = [];
    const { fsyncSync } = fs;
    // writeFileSync calls fsyncSync through the module's exports, so the spy sees that call.
    const spy = mock.method(fs, 'fsyncSync', (file: number) => {
      versions.push(readTopologyCache(directory)?.version);
      fsyncSync(file);
    });
    try {
      for (const version of [1, 2]) writeTopologyCache(directory, { ...emptyTopology, version });
      expect(readTopologyCache(directory)?.version).to.equal(2);
      expect(versions, 'what was there when each was synced').to.deep.equal([undefined, 1, 1, 2]);
    } finally {
      spy.mock.restore();
      fs.rmSync(directory, { recursive: true });
    }
  });
});
