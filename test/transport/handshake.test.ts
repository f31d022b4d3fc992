import { expect } from 'chai';
import { FrameKind } from '../../src/transport/frame.js';
import {
  helloCodec,
  type ClusterCheck,
  type Hello,
  type HelloReply,
} from '../../src/transport/handshake.js';
import {
  directoryOf,
  numbered,
  Stage,
  testLimits,
  TestRegistry,
  until,
  type RawPeer,
  type TestNode,
} from './fixture.js';
import { ManualClock } from '../support/manual-clock.js';

describe('D16, D40, R24: the handshake between nodes', () => {
  let stage = new Stage();
  beforeEach(() => {
    stage = new Stage();
  });
  afterEach(() => stage.close());

  it('D40: accepts a known node of the same cluster, and replies with its own identity', async () => {
    const node = await stage.node(1, { peers: { 2: 1 } });
    const peer = await stage.rawPeer(node.port);
    peer.hello();
    const reply = await peer.reply();
    expect(reply).to.include({ accepted: true, code: '', nodeId: 1 });
    expect(Buffer.from(reply.directoryId)).to.deep.equal(directoryOf(1));
    expect(node.registry.findDirectoryId(2)).to.deep.equal(directoryOf(2));
    expect(peer.closed).to.equal(false);
  });

  const refusals: readonly {
    readonly rule: string;
    readonly of: string;
    readonly hello: Partial<Hello>;
    readonly code: string;
    readonly says: string;
  }[] = [
    {
      rule: 'D40',
      of: 'another cluster',
      hello: { clusterId: 'c2' },
      code: 'OTHER_CLUSTER',
      says: "this is cluster 'c1', not 'c2': check --cluster-id",
    },
    {
      rule: 'D40',
      of: 'a peer that expects another node',
      hello: { toNodeId: 3 },
      code: 'OTHER_NODE',
      says: 'this is node 1, not 3: if this lasts, check the name server',
    },
    {
      rule: 'D40',
      of: 'a node outside the cluster',
      hello: { nodeId: 9 },
      code: 'UNKNOWN_NODE',
      says: 'node 9 is not a member',
    },
    {
      rule: 'D40',
      of: 'node 0, which cannot exist',
      hello: { nodeId: 0 },
      code: 'UNKNOWN_NODE',
      says: 'node 0 is not a member',
    },
    {
      rule: 'D40',
      of: 'a second process under its own id',
      hello: { nodeId: 1, directoryId: directoryOf(7) },
      code: 'OTHER_NODE',
      says: 'its own --node-id',
    },
    {
      rule: 'D16',
      of: 'another version of the protocol',
      hello: { protocol: 1 },
      code: 'PROTOCOL',
      says: 'unknown peer protocol 1: this node uses 3',
    },
    {
      rule: 'D16',
      of: 'a purpose that it does not know',
      hello: { purpose: 'gossip' },
      code: 'PROTOCOL',
      says: "unknown purpose of a connection: 'gossip'",
    },
    {
      rule: 'R24',
      of: 'a node without a directory id',
      hello: { directoryId: Buffer.alloc(0) },
      code: 'OTHER_DIRECTORY',
      says: 'sent no directory id',
    },
    {
      rule: 'R24 wiped-node-rejoins-with-same-id',
      of: 'another directory than before',
      hello: { nodeId: 3, directoryId: directoryOf(33) },
      code: 'OTHER_DIRECTORY',
      says: 'its disk was wiped, replaced or not mounted',
    },
  ];
  for (const { rule, of, hello, code, says } of refusals) {
    it(`${rule}: rejects ${of}, with ${code} and a message`, async () => {
      const registry = new TestRegistry();
      registry.remember(3, directoryOf(3));
      // As in a real server, the list of known nodes may include the node itself.
      const node = await stage.node(1, { registry, peers: { 2: 1, 3: 1 } });
      const peer = await stage.rawPeer(node.port);
      peer.hello(hello);
      // A rejected peer can neither send messages nor repeat the handshake.
      peer.send(FrameKind.messages, Buffer.from([1]));
      peer.hello();
      const reply = await peer.reply();
      expect(reply).to.include({ accepted: false, code });
      expect(reply.message).to.include(says);
      await until('the connection is closed', () => peer.closed);
      expect(peer.frames).to.have.length(1);
      expect(node.figure('malformed')).to.equal(0);
      expect(node.receiver.frames).to.deep.equal([]);
      expect([...registry.directories]).to.deep.equal([[3, directoryOf(3)]]);
    });
  }

  it('R24: rejects a new peer if it cannot store its identity, and accepts it once it can', async () => {
    const node = await stage.node(1, { peers: { 2: 1 } });
    node.registry.full = true;
    const first = await stage.rawPeer(node.port);
    first.hello();
    expect(await first.reply()).to.include({ accepted: false, code: 'NOT_REMEMBERED' });
    node.registry.full = false;
    const second = await stage.rawPeer(node.port);
    second.hello();
    expect(await second.reply()).to.include({ accepted: true });
  });

  async function connectAs(node: TestNode, processId: string): Promise<RawPeer> {
    const peer = await stage.rawPeer(node.port);
    peer.hello({ processId });
    await peer.reply();
    return peer;
  }

  it('R24, D584: rejects a second process, and calls it a copy only if both keep running', async () => {
    const clock = new ManualClock();
    // A dead connection is closed after four liveness checks.
    const node = await stage.node(1, { peers: { 2: 1 }, clock, limits: { silenceMsMax: 50 } });
    const first = await connectAs(node, 'a');
    const trySecond = async (): Promise<HelloReply> => (await connectAs(node, 'b')).reply();
    const keepFirstAlive = async (): Promise<void> => {
      const frames = first.frames.length;
      clock.jump(testLimits.pingEveryMs);
      first.send(FrameKind.ping, Buffer.alloc(8));
      await until('a pong', () => first.frames.length > frames);
    };
    for (let check = 0; check < 5; check++) {
      expect(await trySecond()).to.include({ accepted: false, code: 'STILL_CONNECTED' });
      await keepFirstAlive();
    }
    const reply = await trySecond();
    expect(reply).to.include({ accepted: false, code: 'RUNS_TWICE' });
    expect(reply.message)
      .to.match(/a copy of its data directory/)
      .and.not.match(/remove|delete/);
    for (let check = 0; check < 5; check++) await keepFirstAlive();
    expect(await trySecond(), 'a later conflict').to.include({ code: 'STILL_CONNECTED' });
    first.socket.destroy();
    // The second process is accepted once the node notices that the first has disconnected.
    while (!(await trySecond()).accepted);
  });

  it('D584: lets a process that reconnects replace its live connection', async () => {
    const node = await stage.node(1, { peers: { 2: 1 }, clock: new ManualClock() });
    const first = await connectAs(node, 'a');
    expect(await (await connectAs(node, 'a')).reply()).to.include({ accepted: true });
    await until('the old connection is closed', () => first.closed);
  });

  it('D584: keeps its process id after a rejection', async () => {
    const old = await stage.fakePeer();
    old.reply = { accepted: false, code: 'RUNS_TWICE', message: 'a copy' };
    await stage.node(1, { peers: { 2: old.port } });
    const listIds = (): unknown[] =>
      old.peers.flatMap(({ frames }) =>
        frames.map(({ body }) => helloCodec.decode(body).processId),
      );
    await until('a second attempt', () => listIds().length >= 2);
    expect(listIds()[0]).to.equal(listIds()[1]).and.not.equal('');
  });

  it('R24: keeps a node with a wiped data directory from reconnecting to its peers', async () => {
    const knowing = new TestRegistry();
    knowing.remember(2, directoryOf(2));
    const one = await stage.node(1, { registry: knowing, peers: { 2: 1 } });
    const wiped = await stage.node(2, { directoryId: directoryOf(99), peers: { 1: one.port } });
    one.addresses.set(wiped.id, { host: '127.0.0.1', port: wiped.port });
    const errors = (node: TestNode): number =>
      node.lines.filter(({ level, text }) => level === 'error' && text.includes('OTHER_DIRECTORY'))
        .length;
    await until(
      'both know',
      () => errors(one) > 0 && errors(wiped) > 0,
      () => one.lines,
    );
    one.send(2, 1, numbered(1));
    wiped.send(1, 1, numbered(1));
    await until('both tried again', () => one.lines.length > 4);
    expect([one.isConnected(2), wiped.isConnected(1)]).to.deep.equal([false, false]);
    expect([one.receiver.frames, wiped.receiver.frames]).to.deep.equal([[], []]);
    expect(knowing.findDirectoryId(2)).to.deep.equal(directoryOf(2));
    expect([errors(one), errors(wiped)], 'each says it once').to.deep.equal([1, 1]);
  });

  const answers: readonly {
    readonly rule: string;
    readonly of: string;
    readonly reply: Partial<HelloReply>;
    readonly code: string;
  }[] = [
    {
      rule: 'D40',
      of: 'another node than the one it asked for',
      reply: { nodeId: 3 },
      code: 'OTHER_NODE',
    },
    {
      rule: 'R24',
      of: 'the node with another directory',
      reply: { directoryId: directoryOf(9) },
      code: 'OTHER_DIRECTORY',
    },
    {
      rule: 'D40',
      of: 'a refusal',
      reply: { accepted: false, code: 'OTHER_CLUSTER' },
      code: 'OTHER_CLUSTER',
    },
  ];
  for (const { rule, of, reply, code } of answers) {
    it(`${rule}: fails if the reply comes from ${of}`, async () => {
      const registry = new TestRegistry();
      registry.remember(2, directoryOf(2));
      const fake = await stage.fakePeer();
      fake.reply = reply;
      const node = await stage.node(1, { registry, peers: { 2: fake.port } });
      await until('it tried three times', () => fake.peers.length > 2);
      expect(node.receiver.connections).to.deep.equal([]);
      const errors = node.lines.filter(({ level }) => level === 'error');
      expect(errors.map(({ text }) => text.includes(code))).to.deep.equal([true]);
      // The unexpected node's directory id was not recorded for node 3.
      expect([...registry.directories.keys()]).to.deep.equal([2]);
    });
  }

  it('reaches a peer at its command-line address if the address recorded in the cluster does not answer', async () => {
    const fake = await stage.fakePeer();
    const node = await stage.node(1, { peers: { 2: 1 }, startPeers: { 2: fake.port } });
    await until('it is connected', () => node.isConnected(2));
  });

  it('reaches a peer at its command-line address if another node has the recorded one', async () => {
    const [fake, other] = [await stage.fakePeer(), await stage.node(3, { peers: { 1: 1 } })];
    const node = await stage.node(1, { peers: { 2: other.port }, startPeers: { 2: fake.port } });
    await until('it is connected', () => node.isConnected(2));
  });

  it('D95: nodes of two clusters with one name refuse each other, and both report it', async () => {
    const conflicts = new Set<string>();
    const cluster = (identity: string): ClusterCheck => ({
      identity,
      onConflict: (other) => conflicts.add(`${identity} met ${other}`),
    });
    const fresh = await stage.node(1, { cluster: cluster('c1/new') });
    const survivor = await stage.node(4, { cluster: cluster('c1/old'), peers: { 1: fresh.port } });
    await until('both have noticed', () => conflicts.size === 2);
    expect([...conflicts]).to.have.members(['c1/new met c1/old', 'c1/old met c1/new']);
    expect(survivor.receiver.connections).to.deep.equal([]);
    expect(survivor.registry.findDirectoryId(1)).to.equal(undefined);
  });

  it('D95: accepts a peer that knows no cluster identity yet', async () => {
    const cluster = { identity: 'c1/old', onConflict: () => expect.fail('a conflict') };
    const node = await stage.node(1, { cluster, peers: { 2: 1 } });
    const peer = await stage.rawPeer(node.port);
    peer.hello();
    expect(await peer.reply()).to.include({ accepted: true, identity: 'c1/old' });
  });

  it('times out if the connecting side stays silent', async () => {
    const clock = new ManualClock();
    const node = await stage.node(1, { clock, limits: { handshakeMsMax: 100 } });
    const timersBefore = clock.timersSet;
    const peer = await stage.rawPeer(node.port);
    await until('the deadline is set', () => clock.timersSet > timersBefore);
    clock.jump(99);
    await clock.settle();
    expect(peer.closed).to.equal(false);
    clock.jump(1);
    await until('the connection is closed', () => peer.closed);
  });

  it('is retried if the peer accepts the connection but never replies', async () => {
    const fake = await stage.fakePeer();
    fake.greets = false;
    const node = await stage.node(1, { peers: { 2: fake.port }, limits: { handshakeMsMax: 50 } });
    await until('it came back', () => fake.peers.length > 2);
    expect(node.receiver.connections).to.deep.equal([]);
  });

  it('closes a connection whose first frame is not a handshake request', async () => {
    const node = await stage.node(1, { peers: { 2: 1 } });
    const peer = await stage.rawPeer(node.port);
    peer.send(FrameKind.messages, Buffer.from([1]));
    await until('the connection is closed', () => peer.closed);
    expect(peer.frames).to.deep.equal([]);
    expect(node.figure('malformed')).to.equal(1);
  });
});
