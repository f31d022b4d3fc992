import { expect } from 'chai';
import { loadConfig, type Config } from '../../src/config/config.js';
import { instanceConfig, validateLayout, listInstancePorts } from '../../src/instances/layout.js';
import { parseCpuQuota, resolveInstanceCount } from '../../src/config/resources.js';

function hostWith(flags: Record<string, unknown> = {}): Config {
  const cluster = 'initialCluster' in flags ? { nodeId: 1 } : { join: 'other:7400' };
  const all = { clusterId: 'test', dataDirectory: 'd', ...cluster, ...flags };
  return loadConfig({ flags: all, environment: {}, file: undefined });
}

const upTo = (count: number): number[] => Array.from({ length: count }, (_, at) => at + 1);

describe('the configuration of instances (several node processes on one host)', () => {
  it('gives each of 256 instances four distinct ports', () => {
    const host = hostWith();
    const ports = upTo(256).flatMap((instance) =>
      listInstancePorts(host, instance).map(({ port }) => port),
    );
    expect(ports.slice(0, 8)).to.deep.equal([7400, 7401, 7402, 7379, 7404, 7405, 7406, 7383]);
    expect(new Set(ports).size).to.equal(1024);
    expect(validateLayout(host, upTo(256))).to.deep.equal([]);
  });

  it('makes the additional instances of a bootstrap node join the cluster, each with its own ports and data directory', () => {
    const host = hostWith({
      initialCluster: '1=127.0.0.1:7401/127.0.0.1:7400,2=b:7401/b:7400',
      httpAddress: 'a:0',
      redisAddress: 'a:6000',
      redisAnnounce: 'outside:16000',
      redisPlainAddress: 'a:6001',
      redisPlainAnnounce: 'outside:16001',
    });
    expect(instanceConfig(host, 1)).to.equal(host);
    expect(instanceConfig(host, 3)).to.deep.include({
      nodeId: 0,
      initialCluster: [],
      join: ['127.0.0.1:7400', 'b:7400'],
      dataDirectory: 'd/instance-3',
      httpAddress: { host: 'a', port: 0 },
      redisAddress: { host: 'a', port: 6008 },
      redisAnnounce: { host: 'outside', port: 16008 },
      redisPlainAddress: { host: 'a', port: 6009 },
      redisPlainAnnounce: { host: 'outside', port: 16009 },
    });
  });

  const refusals = [
    [
      { peerAddress: '127.0.0.1:7500' },
      26,
      'clientAddress of instance 26 and peerAddress of instance 1',
    ],
    [
      { httpAddress: '0.0.0.0:7383' },
      2,
      'redisAddress of instance 2 and httpAddress of instance 1',
    ],
    [{ peerAddress: 'b:7404', listenHost: '::' }, 2, 'would share port 7404'],
    [
      { redisPlainAddress: 'a:6379', redisSentinelAddress: 'a:6383' },
      2,
      'redisPlainAddress of instance 2 and redisSentinelAddress of instance 1',
    ],
    [{ httpAddress: 'a:65530' }, 3, 'would have port 65538'],
    [{ initialCluster: '1=a:7401/a:7400' }, 2, 'make them equal'],
  ] as const;
  for (const [flags, count, text] of refusals)
    it(`rejects ${JSON.stringify(flags)} with ${count} or more instances`, () => {
      expect(validateLayout(hostWith(flags), upTo(count - 1))).to.deep.equal([]);
      expect(validateLayout(hostWith(flags), upTo(count)).join()).to.include(text);
    });

  it('keeps the plain Redis port on its own host, regardless of --listen-host', () => {
    const ports = listInstancePorts(hostWith({ listenHost: '::', redisPlainAddress: 'a:6379' }), 1);
    expect(ports.find(({ option }) => option === 'redisPlainAddress')?.host).to.equal('a');
  });

  it('rejects an instance count that is not a number or is out of range', () => {
    for (const instances of ['0', '257', '1.5', 'all', '', true])
      expect(() => hostWith({ instances })).to.throw('must be auto or an integer from 1 to 256');
  });

  it('derives the "auto" count from cores, memory and the container quota', () => {
    const auto = (cores: number, memoryMib: number): number =>
      resolveInstanceCount({ instances: 'auto' }, { cores, memoryMib });
    expect([auto(16, 65_536), auto(16, 2048), auto(16, 100), auto(192, 1e6)]).to.deep.equal([
      16, 3, 1, 64,
    ]);
    const quotas = ['250000 100000\n', '50000 100000\n', 'max 100000\n'];
    expect(quotas.map(parseCpuQuota)).to.deep.equal([2, 1, Infinity]);
  });
});
