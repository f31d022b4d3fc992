import { connect } from 'node:tls';
import { expect } from 'chai';
import { createCodec } from '../../../proto/definitions.js';
import type { JoinRequest } from '../../../proto/messages.js';
import { supportedClusterLevel as level } from '../../../src/config/level.js';
import { Forwarder } from '../../../src/router/forwarding/forwarder.js';
import { NodeLink } from '../../../src/router/forwarding/node-link.js';
import { systemClock } from '../../../src/runtime/clock.js';
import { withCluster } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';

/** Attempts a TLS handshake, as a newer node may do first, and returns the result. */
function secured(address: string): Promise<'connected' | 'refused' | 'silence'> {
  const [host, port] = address.split(':');
  return new Promise((resolve) => {
    const socket = connect({ host, port: Number(port), rejectUnauthorized: false });
    const end = (result: 'connected' | 'refused' | 'silence') => (): void => {
      socket.destroy();
      resolve(result);
    };
    socket.on('secureConnect', end('connected'));
    socket.on('error', end('refused'));
    socket.setTimeout(2000, end('silence'));
  });
}

describe('the cluster level (the feature version that all nodes must support)', function () {
  this.timeout(120_000);

  it('starts at the highest value if all nodes run this version, and a node of an older version cannot join', () =>
    withCluster({ nodes: 3 }, async ({ cluster }) => {
      const quorate = new QuorateCommand(cluster.endpoints);
      const version = await quorate.json('cluster version');
      expect(version).to.deep.include({ mapVersion: 1, level });
      await quorate.expect(
        'cluster upgrade --dry-run',
        0,
        new RegExp(`already has level ${level}: nothing to do`),
      );
      await quorate.expect('cluster upgrade', 0, /nothing to change, map version 1/);
      const higher = `cluster change '{"kind":"setLevel","level":${level + 1}}'`;
      await quorate.expect(
        higher,
        1,
        new RegExp(`node 1 runs a binary that supports level ${level}`),
      );

      const forwarder = new Forwarder(systemClock, { clusterId: '', identity: '' });
      const request: JoinRequest = {
        clusterId: 'local',
        directoryId: Buffer.alloc(16, 7),
        peerAddress: '127.0.0.1:9',
        clientAddress: '127.0.0.1:10',
        labels: [],
        weight: 100,
      };
      const link = new NodeLink(forwarder, systemClock);
      const refused = await link.join(cluster.node(1).clientAddress, request).catch(String);
      expect(refused).to.contain('TOO_OLD').and.to.contain('KV_INVALID');
      forwarder.close();

      const { clientAddress, peerAddress, httpAddress } = cluster.node(1);
      for (const address of [clientAddress, peerAddress, httpAddress])
        expect(await secured(address), `TLS at ${address}`).to.equal('refused');

      await cluster.terminate(3);
      await quorate.expect('cluster upgrade --dry-run', 3, /node 3 does not answer .* start it/);
    }));

  it('lets nodes ignore unknown fields in messages from newer versions', () => {
    const codec = createCodec<JoinRequest>('quorate.v1.JoinRequest');
    const known = codec.encode({ clusterId: 'c', weight: 3 } as JoinRequest);
    // These bytes encode the protobuf field 1000 with the varint value 42.
    const newer = Buffer.concat([known, Buffer.from([0xc0, 0x3e, 42])]);
    expect(codec.decode(newer)).to.deep.include({ clusterId: 'c', weight: 3 });
  });
});
