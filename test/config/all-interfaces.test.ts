import { expect } from 'chai';
import { readSocketHost, toListenOptions } from '../../src/config/address.js';

describe('a port on all interfaces', () => {
  it('names no host, so that it also opens on a kernel without IPv6', () => {
    expect(toListenOptions({ host: '::', port: 1 })).to.deep.equal({ port: 1 });
    for (const host of ['0.0.0.0', '::1', 'q0'])
      expect(toListenOptions({ host, port: 1 })).to.deep.equal({ host, port: 1 });
  });

  it('shows an IPv4 client under its IPv4 address (D793)', () => {
    const hosts = ['::ffff:10.0.0.1', '10.0.0.1', '::ffff:1', '::1'].map((remoteAddress) =>
      readSocketHost({ remoteAddress }),
    );
    expect(hosts).to.deep.equal(['10.0.0.1', '10.0.0.1', '::ffff:1', '::1']);
  });
});
