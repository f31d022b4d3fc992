import { expect } from 'chai';
import { suggestStartupFix } from '../../src/cli/local/dev.js';
import { NodeStopped } from '../../src/testing/local-cluster.js';

describe('the hint of quorate dev when its cluster does not start', () => {
  const roomy = { directory: '/data', freeBytes: 2 ** 40 };
  const full = { directory: '/data', freeBytes: 2 ** 20 };

  it('says that the disk is nearly full and suggests --data, if startup times out with 1 MiB free', () => {
    const late = new Error('no answer within the deadline');
    expect(suggestStartupFix(late, full)).to.match(/^Only 1\.0 MiB are free in \/data.*--data/);
    expect(suggestStartupFix(late, roomy)).to.equal(undefined);
  });

  it('says that a cluster is already running, if another process has locked the data directory', () => {
    const locked = new NodeStopped('node 1 has stopped: /data is in use by another process');
    expect(suggestStartupFix(locked, roomy)).to.match(/already runs here.*--data and --port/);
  });
});
