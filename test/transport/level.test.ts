import { expect } from 'chai';
import { decodeClusterLevel, supportedClusterLevel } from '../../src/config/level.js';
import { Stage, until, type TestNode } from './fixture.js';

/** Returns the node's log lines about a TOO_OLD rejection. */
const tooOld = (node: TestNode): readonly string[] =>
  node.lines.filter(({ text }) => text.includes('TOO_OLD')).map(({ text }) => text);

describe('D16: the cluster level (the feature version that all nodes must support) in handshakes', () => {
  let stage = new Stage();
  beforeEach(() => {
    stage = new Stage();
  });
  afterEach(() => stage.close());

  it('a peer that supports only a lower level is rejected with TOO_OLD, and its identity is not stored', async () => {
    const node = await stage.node(1, { peers: { 2: 1 } });
    node.transport.updatePeers(node.addresses, 9);
    for (const level of [7, 8]) {
      const peer = await stage.rawPeer(node.port);
      peer.hello({ level });
      const reply = await peer.reply();
      expect(reply).to.include({ accepted: false, code: 'TOO_OLD' });
      expect(reply.message).to.contain(
        `supports cluster level ${level}, and this cluster has level 9`,
      );
      expect(node.registry.findDirectoryId(2)).to.equal(undefined);
    }
    const peer = await stage.rawPeer(node.port);
    peer.hello({ level: 9 });
    expect(await peer.reply()).to.include({ accepted: true });
  });

  for (const level of [0, 7])
    it(`D926: a peer of level ${level} gets SKIPPED_RELEASE while its cluster needs no more`, async () => {
      const node = await stage.node(1, { peers: { 2: 1 } });
      node.transport.updatePeers(node.addresses, decodeClusterLevel(level));
      const old = await stage.rawPeer(node.port);
      old.hello({ level });
      const reply = await old.reply();
      expect(reply).to.include({ accepted: false, code: 'SKIPPED_RELEASE' });
      expect(reply.message).to.contain('stop all nodes, and start the new version on each');
      expect(node.registry.findDirectoryId(2)).to.equal(undefined);
      const upgraded = await stage.rawPeer(node.port);
      upgraded.hello({ level: 8 });
      expect(await upgraded.reply()).to.include({ accepted: true, level: supportedClusterLevel });
    });

  it('D926: a node does not connect to a peer below the serving level that accepts it', async () => {
    const old = await stage.fakePeer();
    old.reply = { level: 7 };
    const node = await stage.node(1, { peers: { 2: old.port } });
    await until('it has refused', () =>
      node.lines.some(({ text }) => text.includes('SKIPPED_RELEASE')),
    );
    expect(node.isConnected(2)).to.equal(false);
    old.reply = { level: 8 };
    await until('it is connected', () => node.isConnected(2));
  });

  it('R82: a stall notice reaches the peers', async () => {
    const [one, two] = await stage.pair();
    one.transport.sendStallNotice();
    await until('it has arrived', () => two.receiver.stallNotices.includes(one.id));
  });

  it('a rejection is forgotten once the peer that gave it stops answering', async () => {
    const one = await stage.node(1, { peers: { 2: 1 } });
    one.transport.updatePeers(one.addresses, 9);
    const two = await stage.node(2, { peers: { 1: one.port }, level: 8 });
    const readRejection = (): string | undefined => two.transport.peers()[0]?.rejection?.code;
    await until('it is rejected', () => readRejection() === 'TOO_OLD');
    await one.transport.close();
    await until('it has forgotten', () => readRejection() === undefined);
  });

  it('raising the level disconnects only the peers that do not support the new one', async () => {
    const [one, two] = await stage.pair();
    const old = await stage.fakePeer();
    one.addresses.set(two.id, { host: '127.0.0.1', port: two.port });
    const three = await stage.node(3, { peers: { 1: one.port }, level: 8 });
    one.addresses.set(three.id, { host: '127.0.0.1', port: old.port });
    old.reply = { nodeId: 3, directoryId: Buffer.alloc(16, 3), level: 8 };
    one.transport.updatePeers(one.addresses, 8);
    await until('all are connected', () => one.isConnected(3) && three.isConnected(1));
    one.transport.updatePeers(one.addresses, 9);
    await until('both connections have ended', () => !one.isConnected(3) && !three.isConnected(1));
    await until('both have tried again', () => tooOld(one).length > 1 && tooOld(three).length > 0);
    expect(tooOld(three), 'it says so once').to.have.length(1);
    expect([one.isConnected(2), two.isConnected(1)]).to.deep.equal([true, true]);
    expect([one.receiver.breaks, two.receiver.breaks]).to.deep.equal([1, 0]);
  });
});
