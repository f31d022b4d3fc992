import { expect } from 'chai';
import { formatConnectionHint } from '../../src/cli/local/dev.js';
import { NodeStopped } from '../../src/testing/local-cluster.js';

describe('the hint of quorate dev when its cluster does not start', () => {
  const roomy = { directory: '/data', freeBytes: 2 ** 40 };
  const full = { directory: '/data', freeBytes: 2 ** 20 };

  it('names a full disk, which the nodes only log', () => {
    const late = new Error('no answer within the deadline');
    expect(formatConnectionHint(late, full)).to.match(/^Only 1\.0 MiB are free in \/data.*--data/);
    expect(formatConnectionHint(late, roomy)).to.equal(undefined);
  });

  it('names a cluster that is running already', () => {
    const locked = new NodeStopped('node 1 has stopped: /data is in use by another process');
    expect(formatConnectionHint(locked, roomy)).to.match(/already runs here.*--data and --port/);
  });
});
