import { expect } from 'chai';
import type { TopologyReply } from '../../proto/messages.js';
import { QuorateClient } from '../../src/client/index.js';
import { listPeerWarnings } from '../../src/node/peer-warnings.js';
import { nodeId } from '../../raft/index.js';
import { Forwarder, uncheckedConnectionMsMax } from '../../src/router/forwarding/forwarder.js';
import { describeWrongNode, unavailableError, type KvError } from '../../src/runtime/errors.js';
import { dialPlain, type Dial } from '../../src/runtime/network/dial.js';
import { Call } from '../../src/shard/base/call.js';
import { rpc } from '../../src/wire/rpc.js';
import { watchTopology } from '../../src/wire/topology-watch.js';
import { openPort, type TestPort } from '../api/client-port.js';
import { errorOf } from '../client/support/fake-cluster.js';
import { ManualClock } from '../support/manual-clock.js';

const prod = { clusterId: 'prod', identity: 'prod/1' };

/** A client port that says who it is, and records the puts that it serves. */
interface Server {
  readonly port: TestPort;
  readonly puts: string[];
  statusCalls: number;
  level: number;
  statusError?: KvError | undefined;
}

describe('D795: a call for one node, while a name is stale', () => {
  let servers: Server[];
  /** The server to which each name leads. */
  let names: Map<string, Server>;
  let lookups: number;
  let clock: ManualClock;
  let forwarder: Forwarder;

  const dial: Dial = ({ host }) => {
    lookups++;
    return dialPlain({ host: '127.0.0.1', port: names.get(host)?.port.port ?? 1 });
  };

  async function startServer(id: number, { clusterId, identity } = prod): Promise<Server> {
    const puts: string[] = [];
    const port = await openPort({
      kind: 'lean',
      cluster: () => identity,
      unaryMethods: new Map([
        [
          rpc.put.path,
          (request, _call, done) => {
            puts.push(Buffer.from(request).toString().slice(0, 10));
            done(undefined, new Uint8Array());
          },
        ],
      ]),
      adminMethods: {
        Status: async () => {
          server.statusCalls++;
          if (server.statusError !== undefined) throw server.statusError;
          return { clusterId, nodeId: id, level: server.level };
        },
      },
    });
    const server: Server = { port, puts, statusCalls: 0, level: 8 };
    servers.push(server);
    return server;
  }

  /** Sends a put to the name `q2`, and resolves with its error, if any. */
  function put(node: number | undefined, text = 'a'): Promise<KvError | undefined> {
    const call = new Call(clock.monotonicMs() + 60_000);
    const request = { node, address: 'q2:7400', path: rpc.put.path, request: Buffer.from(text) };
    return new Promise((resolve) => {
      forwarder.forward({ ...request, call }, (error) => {
        if (error !== undefined) expect(call.mayHaveApplied).to.equal(false);
        resolve(error);
      });
    });
  }

  beforeEach(() => {
    [servers, names, lookups, clock] = [[], new Map(), 0, new ManualClock()];
    forwarder = new Forwarder(clock, prod, dial);
  });
  afterEach(async () => {
    forwarder.close();
    await Promise.all(servers.map(({ port }) => port.close()));
  });

  it('checks a connection once, and sends the calls that waited whole and in order', async () => {
    const right = await startServer(2);
    names.set('q2', right);
    const errors = await Promise.all([put(2, 'a'), put(2, 'b'), put(2, 'c'.repeat(300_000))]);
    expect([...errors, await put(2, 'd')]).to.deep.equal(Array(4).fill(undefined));
    expect(right.puts).to.deep.equal(['a', 'b', 'c'.repeat(10), 'd']);
    expect([right.statusCalls, lookups]).to.deep.equal([1, 1]);
  });

  const strangers = [
    ['node 3 answers there', 3, prod],
    ['a new node answers there', 0, { clusterId: 'prod', identity: '' }],
    ["node 2 of cluster 'test' answers there", 2, { clusterId: 'test', identity: '' }],
    ['a node of another cluster answers there', 2, { clusterId: 'prod', identity: 'prod/2' }],
  ] as const;
  for (const [text, id, cluster] of strangers)
    it(`fails without effect if ${text}, and the next call looks the name up again`, async () => {
      const [wrong, right] = [await startServer(id, cluster), await startServer(2)];
      names.set('q2', wrong);
      for (const error of await Promise.all([put(2), put(2)])) {
        expect(error).to.include({ code: 'KV_UNAVAILABLE', outcome: 'notApplied' });
        expect(describeWrongNode(error)).to.equal(text);
      }
      expect(forwarder.findWrongAnswer(2)).to.equal(text);
      names.set('q2', right);
      expect(await put(2)).to.equal(undefined);
      expect([wrong.puts, right.puts]).to.deep.equal([[], ['a']]);
      expect(forwarder.findWrongAnswer(2)).to.equal(undefined);
    });

  it('D926: is not sent to a binary below the serving level, until that is upgraded', async () => {
    const old = await startServer(2);
    names.set('q2', old);
    for (const level of [0, 7]) {
      old.level = level;
      const error = await put(2, 'early');
      expect(error).to.include({ code: 'KV_UNAVAILABLE', outcome: 'notApplied' });
      expect(describeWrongNode(error)).to.match(/supports only cluster level \d: upgrade it/);
    }
    old.level = 8;
    expect([await put(2), old.puts]).to.deep.equal([undefined, ['a']]);
  });

  it('does not reach the successor of a node on a connection that was checked for that successor', async () => {
    const successor = await startServer(4);
    names.set('q2', successor);
    const [forOld, forNew] = await Promise.all([put(2, 'old'), put(4, 'new')]);
    expect([forOld?.outcome, forNew]).to.deep.equal(['notApplied', undefined]);
    expect([await put(4, 'again'), (await put(2, 'old'))?.outcome]).to.deep.equal([
      undefined,
      'notApplied',
    ]);
    expect(successor.puts).to.deep.equal(['new', 'again']);
  });

  it('is not sent if the check fails, and the next call checks again', async () => {
    const right = await startServer(2);
    names.set('q2', right);
    right.statusError = unavailableError('busy');
    expect((await put(2))?.message).to.contain('it does not say which node it is');
    right.statusError = undefined;
    expect([await put(2), right.puts]).to.deep.equal([undefined, ['a']]);
  });

  it('replaces the unchecked connection to a seed, so that it follows the name', async () => {
    const [before, after] = [await startServer(3), await startServer(2)];
    names.set('q2', before);
    await put(undefined, 'a');
    names.set('q2', after);
    await put(undefined, 'b');
    clock.jump(uncheckedConnectionMsMax);
    await put(undefined, 'c');
    expect([before.puts, after.puts, before.statusCalls]).to.deep.equal([['a', 'b'], ['c'], 0]);
  });

  it('ends the topology watch of a node that would otherwise watch itself', async () => {
    names.set('q2', await startServer(5));
    const reason = await new Promise((onEnd) => {
      watchTopology({
        endpoint: 'q2:7400',
        expected: { clusterId: 'prod', nodeId: 2 },
        request: {},
        dial,
        startTimer: (ms, fire) => clock.after(ms, fire),
        keepsProcessAlive: true,
        onEvent: () => expect.fail('the wrong node has sent an event'),
        onEnd,
      });
    });
    expect(reason).to.equal('node 5 answers there');
  });

  it("never lets an operator's command reach another node, or the same node of another cluster", async () => {
    const topology: Pick<TopologyReply, 'clusterId' | 'identity'> = prod;
    for (const [text, id, cluster] of strangers) {
      const wrong = await startServer(id, cluster);
      const clientAddress = `127.0.0.1:${wrong.port.port}`;
      const client = new QuorateClient({ endpoints: [clientAddress] });
      const target = { topology, node: { nodeId: 2, clientAddress } };
      const error = await errorOf(
        client.atNode(target, rpc.put, { key: Buffer.from('k'), value: Buffer.of() }),
      );
      client.close();
      expect([describeWrongNode(error), error.outcome]).to.deep.equal([text, 'notApplied']);
      expect(wrong.puts).to.deep.equal([]);
    }
  });
});

describe("D797: a node's status", () => {
  it('names each peer whose name does not resolve, or leads to another node', () => {
    const peers = [
      { node: nodeId(2), connected: false },
      { node: nodeId(3), connected: false, rejection: { code: 'OTHER_NODE', message: '' } },
      { node: nodeId(4), connected: true },
      { node: nodeId(5), connected: false },
      { node: nodeId(6), connected: true },
    ];
    const warnings = listPeerWarnings({
      peers,
      peerAddresses: new Map(peers.map(({ node }) => [node, { host: `q${node}`, port: 7401 }])),
      findClientAddress: (node) => `q${node}:7400`,
      // The failed lookup of a connected node is over.
      findLookupProblem: (host) => (['q2', 'q6'].includes(host) ? 'it is unknown' : undefined),
      findWrongAnswer: (node) => (node === 4 ? 'node 5 answers there' : undefined),
    });
    expect(warnings.map((text) => text.split(': ')[0])).to.deep.equal([
      'cannot reach node 2 at q2:7401, because it is unknown',
      'cannot reach node 3 at q3:7401, because another node answers there',
      'cannot reach node 4 at q4:7400, because node 5 answers there',
    ]);
  });
});
