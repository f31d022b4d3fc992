import { expect } from 'chai';
import { loadConfig, type Config } from '../../src/config/config.js';
import { NodeTls } from '../../src/node/node-tls.js';
import { Certificates } from '../auth/certificates.js';
import { ManualClock } from '../support/manual-clock.js';

const dayMs = 86_400_000;

function configOf(flags: Readonly<Record<string, string>>): Config {
  const first = { clusterId: 'c', nodeId: 1, dataDirectory: 'd', initialCluster: '1=a:1/a:2' };
  return loadConfig({ flags: { ...first, ...flags }, environment: {}, file: undefined });
}

describe("a node's TLS status and warnings", () => {
  let certificates: Certificates;
  let clock: ManualClock;
  let lines: string[];

  before(async () => {
    certificates = await Certificates.make();
  });
  after(() => {
    certificates.remove();
  });
  beforeEach(() => {
    clock = new ManualClock();
    clock.wallOffsetMs = Date.now();
    lines = [];
  });

  const open = (flags: Readonly<Record<string, string>>): NodeTls =>
    new NodeTls({
      config: configOf(flags),
      clock,
      log: (level, _, message) => lines.push(`${level} ${message}`),
    });

  it('warns if other machines can reach the node without TLS', () => {
    for (const flags of [
      { clientAddress: '10.0.0.1:7400' },
      { peerAddress: 'db1:7401' },
      { listenHost: '0.0.0.0' },
      { redisPlainAddress: '[::]:6379' },
      { httpAddress: '10.0.0.1:7402' },
    ]) {
      lines = [];
      const tls = open(flags);
      expect(lines.join()).to.match(/^warn .* other machines, and has no TLS: start .* --tls$/);
      expect(tls.status()).to.deep.include({ tls: 'off', warnings: [lines[0]?.slice(5)] });
      expect(tls.isExposed).to.equal(true);
    }
  });

  it('does not warn on a single machine, or when TLS is enabled', () => {
    for (const flags of [{}, { tls: certificates.anyNode, listenHost: '0.0.0.0' }]) {
      const tls = open(flags);
      expect(tls.status().warnings).to.deep.equal([]);
      expect(tls.isExposed).to.equal(false);
      tls.close();
    }
    expect(lines).to.deep.equal([]);
  });

  it('warns daily from 30 days before its certificate expires', () => {
    const tls = open({ tls: certificates.anyNode });
    clock.jump(300 * dayMs);
    expect(lines).to.deep.equal([]);
    expect(tls.daysLeft).to.be.within(64, 65);
    clock.jump(40 * dayMs);
    clock.jump(dayMs);
    expect(lines).to.have.length(2);
    expect(lines[0]).to.match(
      /^warn the certificate in .* expires in 24 days: .*`quorate cert node`/,
    );
    expect(tls.status().warnings[0]).to.include('expires in 23 days');
    tls.close();
  });

  it('reports the number of plaintext connections while it still accepts them', () => {
    const tls = open({ tls: certificates.anyNode, tlsMode: 'prefer' });
    expect(tls.status()).to.deep.include({ tls: 'prefer', plainConnections: 0 });
    expect(tls.status().warnings.join()).to.include('0 are open: when no node has any');
    tls.close();
  });
});
