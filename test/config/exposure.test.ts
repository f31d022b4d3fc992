import { expect } from 'chai';
import { loadConfig, type Config } from '../../src/config/config.js';
import { findUpgradeRefusal, refuseExposedPlaintext } from '../../src/config/exposure.js';

function load(flags: object, environment: Record<string, string> = {}): Config {
  const required = { clusterId: 'prod', dataDirectory: 'd', seeds: 'q0' };
  return loadConfig({ flags: { ...required, ...flags }, environment, file: undefined });
}

/** Each item has options that expose a port, and the address that the error must name. */
const exposures: readonly (readonly [object, string])[] = [
  [{ listenHost: '::' }, '[::]:7400'],
  [{ advertiseHost: 'q0' }, 'q0:7400'],
  [{ advertiseHost: 'q0', listenHost: '127.0.0.1', httpAddress: 'q1' }, 'q1:7402'],
  [{ clientAddress: '10.0.0.1' }, '10.0.0.1:7400'],
  [{ clientAddress: '127.0.0.1.example' }, '127.0.0.1.example:7400'],
  [{ peerAddress: '10.0.0.1' }, '10.0.0.1:7401'],
  [{ httpAddress: '0.0.0.0:0' }, '0.0.0.0:0'],
  [{ redisAddress: '0.0.0.0:7379' }, '0.0.0.0:7379'],
  [{ redisPlainAddress: '[::]:6379', listenHost: '127.0.0.1' }, '[::]:6379'],
  [{ redisPlainAddress: '127.0.0.1', redisSentinelAddress: '[::]:26379' }, '[::]:26379'],
];

describe('a node with a port that other machines can reach', () => {
  it('D900: does not start if that port accepts plaintext, and names the port and the remedy', () => {
    for (const [flags, address] of exposures)
      for (const tls of [{}, { tls: 'node', tlsMode: 'prefer' }, { tlsMode: 'require' }])
        expect(() => refuseExposedPlaintext(load({ ...flags, ...tls })), address)
          .to.throw(address)
          .with.property('message')
          .that.includes('QUORATE_INSECURE=true');
  });

  it('starts with required TLS, or with --insecure', () => {
    for (const [flags] of exposures)
      for (const config of [
        load({ ...flags, tls: 'node' }),
        load(flags, { QUORATE_INSECURE: 'true' }),
      ])
        expect(() => refuseExposedPlaintext(config)).not.to.throw();
  });

  it('D902: stops in a cluster below level 9 that has no access control, unless it has --insecure', () => {
    const exposed = { tls: 'node', listenHost: '::' };
    const old = { level: 8, hasAccessControl: false };
    expect(findUpgradeRefusal(load(exposed), old)?.message).to.include('QUORATE_INSECURE=true');
    expect([
      findUpgradeRefusal(load({ ...exposed, insecure: true }), old),
      findUpgradeRefusal(load(exposed), { ...old, level: 9 }),
      findUpgradeRefusal(load(exposed), { ...old, hasAccessControl: true }),
      findUpgradeRefusal(load({ tls: 'node' }), old),
    ]).to.deep.equal([undefined, undefined, undefined, undefined]);
  });
});

describe('a node that listens only on loopback', () => {
  it('needs neither TLS nor --insecure, whatever it advertises', () => {
    for (const flags of [
      {},
      { tls: 'node', tlsMode: 'prefer' },
      { clientAddress: 'localhost', peerAddress: '[::1]', redisPlainAddress: '127.1.2.3' },
      { advertiseHost: 'q0', listenHost: '127.0.0.1', redisAnnounce: 'q0' },
    ])
      expect(() => refuseExposedPlaintext(load(flags))).not.to.throw();
  });
});
