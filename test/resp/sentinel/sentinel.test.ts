import { expect } from 'chai';
import { resolvePlainAnnounceAddress } from '../../../src/config/address.js';
import { PubSubBroker } from '../../../src/resp/pubsub/broker.js';
import type { SubscriptionKind } from '../../../src/resp/pubsub/subscription-kinds.js';
import { Sentinel, type ShardPlacement } from '../../../src/resp/sentinel/sentinel.js';
import { nodeId } from '../../../raft/index.js';
import { waitUntil } from '../../api/client-port.js';
import { closedByServer } from '../../support/redis-client.js';
import { ShardRedis } from '../support/shard-redis.js';
import { ManualClock } from '../../support/manual-clock.js';

const placeShard = (nodes: readonly number[], leaderNode?: number): ShardPlacement => ({
  replicas: nodes.map((node) => ({ node })),
  leaderNode,
});

/** The sentinel of node 1 in a cluster of five nodes. Node 5 has no plain port. */
class Fixture {
  readonly clock = new ManualClock();
  readonly broker = new PubSubBroker(() => undefined);
  /** The minimum age of each request to close connections. */
  readonly closings: number[] = [];
  connected: readonly number[] = [2, 3, 4, 5];
  readers: readonly number[] = [];
  shards: readonly ShardPlacement[] = [placeShard([1, 2, 3])];
  readonly sentinel = new Sentinel({
    clock: this.clock,
    broker: this.broker,
    masterName: 'jobs',
    clusterId: 'test',
    node: 1,
    getAddress: () => ({ host: 'n1', port: 6379 }),
    listPeers: () =>
      [2, 3, 4, 5].map((node) => ({
        node: nodeId(node),
        connected: this.connected.includes(node),
        sentinelAddress: node === 5 ? undefined : { host: `n${node}`, port: 6379 },
      })),
    isReader: (node) => this.readers.includes(node),
    listShards: () => this.shards,
    closeConnections: (ageMsMin) => this.closings.push(ageMsMin),
    onChange: () => undefined,
  });

  constructor() {
    this.sentinel.start();
  }

  /** Runs this many checks while these peers are connected, and returns whether the node is down. */
  check(count: number, connected: readonly number[]): boolean {
    this.connected = connected;
    for (let done = 0; done < count; done++) this.clock.jump(500);
    return this.sentinel.describeMaster().isDown;
  }

  subscribe(kind: SubscriptionKind, name: string): readonly string[] {
    const messages: string[] = [];
    const pushMessage = (bytes: Buffer): void => {
      messages.push(bytes.toString().split('\r\n').at(-2) ?? '');
    };
    this.broker.subscribe(kind, Buffer.from(name), {
      version: 2,
      defaultDatabase: 0,
      login: { mayRead: () => true },
      pushMessage,
    });
    return messages;
  }
}

describe("a node's Redis Sentinel", () => {
  it('lists a read replica as a replica, and announces no failover when it is lost', () => {
    const fixture = new Fixture();
    fixture.readers = [4];
    const events = fixture.subscribe('channel', '+switch-master');
    fixture.check(1, [2, 3, 4]);
    expect(fixture.sentinel.listOtherSentinels().map(({ node }) => node)).to.eql([2, 3]);
    fixture.check(1, [2, 3]);
    expect(fixture.sentinel.listReplicas()).to.eql([
      { host: 'n4', port: 6379, node: 4, isDown: true },
    ]);
    expect(fixture.sentinel.describeReplication()).to.eql({ kind: 'master', replicas: [] });
    expect(events).to.eql([]);
  });

  it('D677: on a read replica names a voter, and keeps it until it is lost', () => {
    const fixture = new Fixture();
    [fixture.readers, fixture.shards] = [[1, 4], [placeShard([2, 3, 5])]];
    const events = fixture.subscribe('channel', '+switch-master');
    const findMaster = (...connected: number[]): number | 'down' =>
      fixture.check(1, connected) ? 'down' : fixture.sentinel.describeMaster().node;
    expect([findMaster(2, 3, 4, 5), findMaster(2, 4, 5), findMaster(2, 3, 4, 5)]).to.eql([3, 2, 2]);
    expect(events).to.eql(['jobs n3 6379 n2 6379']);
    expect(findMaster(4, 5)).to.equal('down');
    expect(fixture.sentinel.describeReplication()).to.eql({ kind: 'replica', master: undefined });
  });

  it('D115: is down while the node is cut off, and keeps closing old connections', () => {
    const node = new Fixture();
    expect(node.check(1, [2])).to.equal(false);
    expect(node.check(4, [4, 5])).to.equal(true);
    expect(node.check(1, [])).to.equal(true);
    expect(node.check(1, [3])).to.equal(false);
    expect(node.closings).to.deep.equal([0, 5000]);
  });

  it('stays up through brief disconnections and a stalled event loop', () => {
    const node = new Fixture();
    for (let round = 0; round < 3; round++) {
      node.check(1, [2]);
      node.clock.stall(60_000);
      expect(node.check(3, [])).to.equal(false);
    }
    expect(node.closings).to.deep.equal([]);
  });

  const placements = [
    ['a single node', [placeShard([1])], [], false],
    ['a node without replicas that reaches a majority', [placeShard([2, 3, 4])], [2, 3], false],
    ['a node that reaches one replica of two', [placeShard([1, 2])], [], true],
    ['a leader whose new replica has failed', [placeShard([1, 2], 1)], [], false],
    ['a follower of an unreachable leader', [placeShard([1, 2, 3], 2)], [], true],
    ['a node that reaches half of the shards', [placeShard([1]), placeShard([2])], [], false],
    [
      'a node that reaches a third of the shards',
      [1, 2, 3].map((id) => placeShard([id])),
      [],
      true,
    ],
    ['a node without a cluster', [], [2, 3], true],
  ] as const;
  for (const [title, shards, connected, isDown] of placements)
    it(`is ${isDown ? 'down' : 'up'} on ${title}`, () => {
      const node = new Fixture();
      node.shards = shards;
      expect(node.check(10, connected)).to.equal(isDown);
    });

  it('closes no connection while the node starts, and is up as soon as it reaches a majority', () => {
    const node = new Fixture();
    expect(node.check(20, [])).to.equal(true);
    expect(node.check(0, [2])).to.equal(false);
    expect(node.closings).to.deep.equal([]);
  });

  it('D115: stays down once the node stops, and closes its connections once', () => {
    const node = new Fixture();
    node.sentinel.stop();
    expect(node.check(20, [2, 3])).to.equal(true);
    expect(node.closings).to.deep.equal([0]);
  });

  it('announces a lost node once, unless this node is cut off itself', () => {
    const node = new Fixture();
    const events = node.subscribe('channel', '+switch-master');
    const everything = node.subscribe('pattern', '*');
    node.check(2, [2, 4]);
    node.check(9, []);
    expect(events).to.deep.equal(['jobs n3 6379 n1 6379']);
    expect(everything).to.deep.equal([]);
  });

  it('D818: delivers an event of the Sentinel port to every pattern that matches it', () => {
    const node = new Fixture();
    const patterns = ['*', '+switch-*', '+switch-master', '[-+]sdown'];
    const received = patterns.map((pattern) => node.subscribe('pattern', pattern));
    node.broker.deliverSentinelEvent('+switch-master', 'x', 'sentinel');
    expect(received).to.deep.equal([['x'], ['x'], ['x'], []]);
  });

  it('D116: passes no published message to the subscriptions that need only a login', () => {
    const node = new Fixture();
    const open = [
      node.subscribe('channel', '+switch-master'),
      node.subscribe('pattern', '[-+]sdown'),
    ];
    const everything = node.subscribe('pattern', '*');
    for (const channel of ['+switch-master', '+sdown'])
      node.broker.publish({
        channel: Buffer.from(channel),
        payload: Buffer.from('x'),
        isSharded: false,
      });
    expect(open).to.deep.equal([[], []]);
    expect(everything).to.deep.equal(['x', 'x']);
  });

  it('announces the advertised host in place of a wildcard', () => {
    const resolve = (host: string): string =>
      resolvePlainAnnounceAddress({ host, port: 6379 }, undefined, 'q0:7400').host;
    expect(['0.0.0.0', '::', '10.0.0.1'].map(resolve)).to.deep.equal(['q0', 'q0', '10.0.0.1']);
  });
});

describe('closing the connections of an open port', () => {
  it('spares young connections, and drops no reply', async () => {
    const redis = await ShardRedis.open();
    try {
      const client = redis.client();
      await client.ask('PING');
      await redis.listener.closeConnections(3_600_000);
      const replies: unknown[] = [];
      for (let count = 0; count < 500; count++)
        void client.ask('INCR count').then((reply) => replies.push(reply));
      await waitUntil('the first reply', () => replies.length > 0);
      await redis.listener.closeConnections(0);
      await waitUntil('the end of the connection', () => client.socket.readableEnded);
      const answered = replies.filter((reply) => reply !== closedByServer);
      expect(await redis.client().ask('GET count')).to.equal(String(answered.length));
    } finally {
      await redis.close();
    }
  });
});
