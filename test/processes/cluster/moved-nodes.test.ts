import { expect } from 'chai';
import { withCluster } from '../support/fixture.js';

describe('a node that restarts with other addresses', function () {
  this.timeout(180_000);

  it('is reported as up at its new addresses', () =>
    withCluster({ nodes: 3 }, async ({ cluster, client }) => {
      await cluster.terminate(3);
      const [clients, peers] = ['127.0.0.1:9500', '127.0.0.1:9501'];
      const list = cluster.nodes.map(({ node, peerAddress, clientAddress }) =>
        node === 3 ? `3=${peers}/${clients}` : `${node}=${peerAddress}/${clientAddress}`,
      );
      cluster.startNode(3, {
        'client-address': clients,
        'peer-address': peers,
        'initial-cluster': list.join(','),
      });
      await cluster.waitFor('node 3 is up where it is now', 60_000, async () => {
        const { nodes } = await client.topology();
        const { clientAddress, peerAddress, state } = nodes[2] ?? {};
        const first = await cluster.status(1);
        const isConnected = first?.peers.some((peer) => peer.nodeId === 3 && peer.connected);
        return (
          clientAddress === clients &&
          peerAddress === peers &&
          state === 'up' &&
          isConnected === true
        );
      });
    }));
});

describe('a node with --listen-host', function () {
  this.timeout(60_000);

  it('listens on that host, and advertises its configured addresses', () =>
    withCluster({ nodes: 1 }, async ({ cluster, client }) => {
      await cluster.terminate(1);
      const { clientAddress, peerAddress } = cluster.node(1);
      // 127.0.0.2 is also a loopback address, but the node serves it only if it listens on all
      // interfaces.
      const known = [clientAddress, peerAddress].map((address) =>
        address.replace(/^[^:]+/, '127.0.0.2'),
      );
      const [clients = '', peers = ''] = known;
      cluster.startNode(1, {
        'listen-host': '0.0.0.0',
        insecure: 'true',
        'client-address': clients,
        'peer-address': peers,
        'initial-cluster': `1=${peers}/${clients}`,
      });
      await cluster.waitFor('it is known at its new addresses', 30_000, async () => {
        // The node must still answer at its old address.
        if ((await cluster.status(1)) === undefined) return false;
        const [node] = (await client.topology()).nodes;
        return node?.clientAddress === clients && node.peerAddress === peers;
      });
      expect((await cluster.status(1))?.groups.map(({ role }) => role)).to.include('leader');
    }));
});
