import { expect } from 'chai';
import { createSecureContext } from 'node:tls';
import { TlsPorts } from '../../src/auth/accept.js';
import { Credentials } from '../../src/auth/credentials.js';
import { createTlsDialer } from '../../src/auth/dial.js';
import { systemClock } from '../../src/runtime/clock.js';
import { silentLog } from '../../src/observe/log.js';
import { Certificates, pemOf } from '../auth/certificates.js';
import { TestNode, until, type NodeOptions } from './fixture.js';

describe('the transport with TLS', () => {
  let certificates: Certificates;
  let foreign: Certificates;

  before(async () => {
    certificates = await Certificates.make();
    foreign = await Certificates.make();
  });
  after(() => {
    certificates.remove();
    foreign.remove();
  });

  function withTls({ anyNode }: Certificates): NodeOptions {
    const credentials = new Credentials(anyNode, () => Date.now());
    const options = { credentials, mode: 'require', nodeName: 'node.quorate' } as const;
    return {
      dial: createTlsDialer({ credentials: { context: createSecureContext(pemOf(anyNode)) } }),
      tls: new TlsPorts({ ...options, clock: systemClock, log: silentLog }),
    };
  }

  async function meet(second: NodeOptions, done: (nodes: readonly TestNode[]) => boolean) {
    const first = new TestNode(1, { ...withTls(certificates), peers: { 2: 1 } });
    await first.transport.start(first.receiver);
    const other = new TestNode(2, { ...second, peers: { 1: first.port } });
    await other.transport.start(other.receiver);
    const nodes = [first, other];
    try {
      await until('the nodes are done', () => done(nodes));
      return other.lines.filter(({ level }) => level === 'error');
    } finally {
      await Promise.all(nodes.map(({ transport }) => transport.close()));
    }
  }

  it('connects nodes whose certificates have the same CA', async () => {
    const errors = await meet(withTls(certificates), ([, other]) => other?.isConnected(1) === true);
    expect(errors).to.deep.equal([]);
  });

  it('logs the TLS error only once if the certificates of two nodes are incompatible', async () => {
    const attempts = ([, other]: readonly TestNode[]): boolean =>
      (other?.lines.filter(({ text }) => text.startsWith('peer connection failed')).length ?? 0) >
      3;
    const errors = await meet(withTls(foreign), attempts);
    expect(errors).to.have.length(1);
    expect(errors[0]?.text).to.match(/do not agree on TLS .*CA that is not in ca.crt/);
  });
});
