import { expect } from 'chai';
import { suggestStartupFix } from '../../src/cli/local/dev.js';
import { formatRedisCli, listEndpointSetup } from '../../src/cli/local/hints.js';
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

describe('the commands that the demo and quorate dev suggest', () => {
  const createNodes = (port: number) =>
    [port, port + 10].map((at) => ({
      clientAddress: `127.0.0.1:${at}`,
      redisAddress: `127.0.0.1:${at - 21}`,
      redisPlainAddress: `127.0.0.1:${at + 3}`,
    }));

  it('name no endpoints if the default endpoint serves', () => {
    expect(listEndpointSetup(createNodes(7400), {})).to.deep.equal([]);
  });

  it('set the endpoints once if the ports differ, or the environment names another cluster', () => {
    expect(listEndpointSetup(createNodes(7500), {})).to.deep.equal([
      'export QUORATE_ENDPOINTS=127.0.0.1:7500,127.0.0.1:7510',
    ]);
    expect(listEndpointSetup(createNodes(7400), { QUORATE_ENDPOINTS: 'other' })).to.deep.equal([
      'export QUORATE_ENDPOINTS=127.0.0.1:7400,127.0.0.1:7410',
    ]);
  });

  it('use the plain Redis port, or the cluster port if no plain port is open', () => {
    const nodes = createNodes(7400);
    expect(formatRedisCli(nodes)).to.equal('redis-cli -p 7403');
    const withoutPlain = nodes.map((node) => ({ ...node, redisPlainAddress: undefined }));
    expect(formatRedisCli(withoutPlain)).to.equal('redis-cli -c -p 7379');
  });
});
