import { expect } from 'chai';
import { PeerNetwork } from '../support/peer-network.js';

describe('the plain port of a cluster with a read replica', () => {
  const reader = 3;
  let network: PeerNetwork;

  beforeEach(async () => {
    network = new PeerNetwork();
    network.readers.add(reader);
    await network.start([1, 2, reader]);
  });
  afterEach(() => network.close());

  // The clock stands still in this test, so a command that waited for the reader would never reply.
  it('D678: answers without waiting for a read replica that hangs', async () => {
    network.pause(reader);
    await network.start([4]);
    const client = network.client(4);
    expect(await network.client(2).ask('SUBSCRIBE news')).to.eql(['subscribe', 'news', 1]);
    expect(await client.ask('PUBLISH news hello')).to.equal(1);
    expect(await client.ask('SCRIPT FLUSH')).to.equal('OK');
    const hash = String(await client.ask('SCRIPT LOAD return(1)'));
    expect(await client.ask(`EVALSHA ${'0'.repeat(40)} 0`)).to.match(/^-NOSCRIPT/);
    expect(String(await client.ask('CLIENT LIST')).match(/^id=/gm)).to.have.length(2);
    expect(await client.ask('CLIENT KILL TYPE pubsub')).to.equal(1);
    await network.resume(reader);
    expect(String(network.node(reader).peers.scripts.findLoadedSource(hash))).to.equal('return(1)');
  });

  it('counts the subscribers of a read replica, and reaches its connections by their ids', async () => {
    const [client, subscriber] = [network.client(1), network.client(reader)];
    const id = Number(await subscriber.ask('CLIENT ID'));
    await subscriber.ask('SUBSCRIBE news');
    expect(await client.ask('PUBLISH news hello')).to.equal(1);
    expect(await client.ask(`CLIENT LIST ID ${id}`)).to.contain(`id=${id} `);
    expect(await client.ask(`CLIENT KILL ID ${id}`)).to.equal(1);
  });
});
