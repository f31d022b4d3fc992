import { expect } from 'chai';
import { groupId, nodeId, replicaId } from '../../../raft/index.js';
import { Call } from '../../../src/shard/base/call.js';
import { KeyKind } from '../../../storage/index.js';
import { PeerEndpoint } from '../../../src/api/grpc/peer-endpoint.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { ClusterView } from '../../../src/cluster/cluster-view.js';
import { defaultLimits } from '../../../src/config/limits.js';
import { KvError } from '../../../src/runtime/errors.js';
import { emptyTopology, type Topology } from '../../../src/meta/topology/topology.js';
import { Deadlines } from '../../../src/router/calls/deadlines.js';
import { PeerForwarder } from '../../../src/router/forwarding/peer-forwarder.js';
import { NodeTransactionLink } from '../../../src/router/transactions/link.js';
import { callDefinitions, encodeRequest } from '../../../src/router/transactions/messages.js';
import type { CallName, ReplyOf, RequestOf } from '../../../src/router/transactions/messages.js';
import { createTransactionMethods } from '../../../src/router/transactions/service.js';
import type { LocalTransactionCalls } from '../../../src/shard/transactions/calls.js';
import { slotOf } from '../../../src/slots/slot.js';
import { CallChannel, type ChannelSocket } from '../../../src/transport/call-channel.js';
import { FrameParser } from '../../../src/transport/frame.js';
import { itWithAllCases } from '../../support/cases.js';
import { ManualClock } from '../../support/manual-clock.js';

const shard = groupId(1);
const key = Buffer.from('k');
const slot = slotOf(key);
const round = { shard: groupId(2), generation: 1, term: 7, counter: 2 ** 40 };
const claim = { round, arrivedAtMs: 1_767_225_600_000 };
const replicas = [2, 3, 4].map((node) => ({ replica: replicaId(node), node: nodeId(node) }));

const topology: Topology = {
  ...emptyTopology,
  version: 5,
  shards: [{ id: shard, replicas, replication: 3, founders: replicas, birthSlots: [] }],
  slots: [{ first: 0, last: 16_383, shard, epoch: 1 }],
  removedShards: [groupId(9)],
};

/** A node with the real link, service and call channels. Nodes 2 to 4 have a replica of shard 1. */
class LinkedNode {
  readonly view: ClusterView;
  readonly forwarder: PeerForwarder;
  readonly link: NodeTransactionLink;
  readonly endpoint: PeerEndpoint;
  readonly served: { readonly name: CallName; readonly request: unknown }[] = [];
  leaderNode: number | undefined = 4;
  isSilent = false;
  frames = 0;
  answer = (_name: CallName): Promise<unknown> => Promise.resolve('pending');

  constructor(id: number, clock: ManualClock) {
    const view = new ClusterView(nodeId(id));
    view.update(topology);
    for (const { node } of replicas) view.movedNodes.set(node, `node${node}:7400`);
    const transactions = new Proxy({} as LocalTransactionCalls, {
      get: (_, name: CallName) => (request: unknown) => {
        this.served.push({ name, request });
        return this.answer(name);
      },
    });
    const findReplica: NodeTransactionLink['options']['findReplica'] = (wanted) =>
      id === 1 || wanted !== shard
        ? undefined
        : { isLeader: this.leaderNode === id, leaderNode: this.leaderNode, transactions };
    this.view = view;
    this.forwarder = new PeerForwarder({
      clock,
      fallback: { forward: () => expect.fail('a call has used the client port') },
      atEndOfTick: (run) => clock.atEndOfTick(run),
    });
    this.link = new NodeTransactionLink({ clock, view, forwarder: this.forwarder, findReplica });
    this.endpoint = new PeerEndpoint({
      environment: { limits: defaultLimits, clock, deadlines: new Deadlines(clock) },
      unaryMethods: createTransactionMethods({ view, findReplica }),
      isBusy: () => false,
      onCall: () => () => undefined,
    });
  }

  connect(id: number, peer: LinkedNode, clock: ManualClock): void {
    const channels: CallChannel[] = [];
    const createSocket = (own: number): ChannelSocket => ({
      scheduleFlush: () => clock.atEndOfTick(() => channels[own]?.flush()),
      write: (frame, onSent) => {
        if (own === 0) this.frames++;
        if (peer.isSilent) return;
        onSent();
        new FrameParser().push(frame, ({ body }) => channels[1 - own]?.onFrame(body));
      },
    });
    channels.push(
      new CallChannel(createSocket(0), (channel) =>
        this.forwarder.attach(id, channel, () => undefined),
      ),
      new CallChannel(createSocket(1), (channel) => peer.endpoint.attach(channel)),
    );
  }
}

type Sample = { [N in CallName]: readonly [N, RequestOf<N>, ReplyOf<N>] }[CallName];

const range = { kind: KeyKind.element, start: key, end: undefined, reverse: true, lengthMax: 9 };
const slotRead = { slot, change: 4, readSet: [{ key, revision: 3 }] };
const search = {
  target: { kind: 'id', id: Buffer.from('m') },
  low: { id: Buffer.from('a'), rank: 0 },
  high: { id: Buffer.from('z'), rank: 9 },
} as const;
const rankQuery = { kind: 'rank', collectionId: Buffer.alloc(12), size: 9, search } as const;
const samples: readonly Sample[] = [
  ['reserve', { claim, keys: [key] }, { kind: 'busy', keyIndexes: [0], lockedBy: shard }],
  ['reserve', { claim: undefined, keys: [], withoutValues: true }, { kind: 'wounded' }],
  [
    'read',
    { claim, queries: [{ slot, change: 4, query: { kind: 'page', range } }] },
    {
      kind: 'answered',
      answers: [
        { kind: 'page', pairs: [{ key, value: Buffer.alloc(2 * MiB, 'v') }] },
        { kind: 'record', record: undefined },
        { kind: 'history', hadValue: true },
      ],
    },
  ],
  [
    'read',
    { claim, queries: [{ slot, change: 4, query: rankQuery }] },
    {
      kind: 'answered',
      answers: [{ kind: 'rank', search: { ...search, target: { kind: 'rank', rank: 5 } } }],
    },
  ],
  ['prepare', { round, parts: [{ ...slotRead, changes: [] }] }, 'changed'],
  ['finish', { round, decision: 'aborted' }, undefined],
  ['status', round, 'committed'],
  ['check', { round: undefined, reads: [slotRead] }, 'valid'],
  ['awaitChange', { key, revision: 0, timeoutMs: 5000 }, 'timedOut'],
];

/** Removes undefined fields and a prepare's copy of its bytes, and turns bytes into text. */
const normalize = (value: unknown): unknown =>
  JSON.parse(
    JSON.stringify([value], function (this: Record<string, unknown>, name, each: unknown) {
      const original = this[name];
      if (name === 'encoded') return undefined;
      return original instanceof Uint8Array ? Buffer.from(original).toString('base64') : each;
    }),
  );

describe('the link between the shards of a transaction', () => {
  let clock: ManualClock;
  let nodes: readonly LinkedNode[];
  const getNode = (id: number): LinkedNode => nodes[id - 1] ?? expect.fail(`no node ${id}`);

  /** Returns the reply, or the code and outcome of the error. */
  async function settle(call: Promise<unknown>, ms = 0): Promise<unknown> {
    const ended = call.catch((error: KvError) => `${error.code} ${error.outcome}`);
    await clock.settle();
    clock.jump(ms);
    return Promise.race([ended, clock.settle().then(() => 'waiting')]);
  }

  beforeEach(() => {
    clock = new ManualClock();
    nodes = [1, 2, 3, 4].map((id) => new LinkedNode(id, clock));
    for (const from of nodes)
      for (const [n, to] of nodes.entries()) if (to !== from) from.connect(n + 1, to, clock);
  });

  it('carries every call and its reply unchanged', async () => {
    const calls = getNode(2).link.leaderOf(shard);
    for (const [name, request, reply] of samples) {
      getNode(4).answer = () => Promise.resolve(reply);
      expect(normalize(await settle(calls[name](request as never)))).to.eql(normalize(reply));
      expect(normalize(getNode(4).served.pop())).to.eql(normalize({ name, request }));
    }
  });

  it('calls its own leader, and its own follower if any replica will do, without a message', async () => {
    await settle(getNode(4).link.leaderOf(shard).status(round));
    await settle(
      getNode(2)
        .link.nearestOf(shard)
        .reserve({ claim: undefined, keys: [key] }),
    );
    expect(nodes.map(({ served }) => served.length)).to.eql([0, 1, 0, 1]);
    expect(nodes.map(({ frames }) => frames)).to.eql([0, 0, 0, 0]);
  });

  itWithAllCases(
    'sends the calls of one tick in one frame, and answers past thousands that wait',
    async () => {
      const calls = getNode(2).link.leaderOf(shard);
      getNode(4).answer = (name) =>
        name === 'status' ? Promise.resolve('aborted') : new Promise(() => undefined);
      for (let n = 0; n < 2000; n++) {
        void calls.reserve({ claim, keys: [key] });
        void calls.awaitChange({ key, revision: 0, timeoutMs: 5000 });
      }
      expect(await settle(calls.status(round))).to.equal('aborted');
      expect(getNode(2).frames).to.equal(1);
    },
  );

  it('follows a hint to the leader, and goes there directly afterwards', async () => {
    const calls = getNode(1).link.leaderOf(shard);
    expect(await settle(calls.status(round))).to.equal('pending');
    expect(await settle(calls.status(round))).to.equal('pending');
    expect([getNode(1).frames, getNode(4).served.length]).to.eql([3, 2]);
  });

  it('gives up on a silent node with an unknown outcome, and asks another one next', async () => {
    const calls = getNode(1).link.leaderOf(shard);
    getNode(2).isSilent = true;
    expect(await settle(calls.status(round), 2100)).to.equal('KV_DEADLINE unknown');
    expect(await settle(calls.status(round))).to.equal('pending');
  });

  itWithAllCases(
    'refuses calls while no leader is known, or its connection is congested',
    async () => {
      const calls = getNode(2).link.leaderOf(shard);
      getNode(2).leaderNode = undefined;
      expect(await settle(calls.status(round))).to.equal('KV_UNAVAILABLE notApplied');
      getNode(2).leaderNode = 4;
      getNode(4).isSilent = true;
      expect(await settle(calls.reserve({ claim, keys: [Buffer.alloc(17 * MiB)] }))).to.eql(
        'waiting',
      );
      const large = calls.reserve({ claim, keys: [Buffer.alloc(MiB)] });
      expect(await settle(large)).to.equal('KV_UNAVAILABLE notApplied');
      // Small calls have reserved room.
      expect(await settle(calls.status(round))).to.equal('waiting');
    },
  );

  it('learns the new owner of a key before the slot map has it', async () => {
    const { link } = getNode(2);
    const versions: number[] = [];
    link.onMapVersion = (version) => versions.push(version);
    getNode(4).view.update({ ...topology, version: 6 });
    getNode(4).view.learnOwner(slot, { shard: 3, epoch: 2 });
    getNode(4).answer = () =>
      Promise.reject(new KvError('moved', { code: 'KV_WRONG_SHARD', outcome: 'notApplied' }));
    const keys = [Buffer.from('stays'), key];
    expect(await settle(link.leaderOf(shard).reserve({ claim, keys }))).to.equal(
      'KV_WRONG_SHARD notApplied',
    );
    expect(keys.map((each) => link.locate(each)?.shard)).to.eql([1, 3]);
    expect(versions).to.eql([6]);
  });

  it('T6: answers for a removed shard, but not for a merely unknown one', async () => {
    const ask = async (id: number): Promise<readonly unknown[]> => {
      const calls = getNode(2).link.leaderOf(groupId(id));
      const finished = await settle(calls.finish({ round, decision: 'committed' }));
      return [await settle(calls.status(round)), finished];
    };
    expect(await ask(9)).to.eql(['aborted', undefined]);
    expect(await ask(8)).to.eql(['KV_UNAVAILABLE notApplied', 'KV_UNAVAILABLE notApplied']);
  });

  it('rejects a request that is cut short or too long, before a shard sees it', async () => {
    const { path, request: format } = callDefinitions.reserve;
    const whole = encodeRequest(format, shard, { claim, keys: [key] });
    const codes = new Set<string | undefined>();
    for (let length = 0; length <= whole.length + 1; length++) {
      if (length === whole.length) continue;
      const call = new Call(1e6);
      const request = Buffer.concat([whole], length);
      getNode(2).forwarder.callPeer({ node: 4, address: '', path, request, call }, (error) =>
        codes.add(error?.code),
      );
    }
    await settle(Promise.resolve());
    expect([...codes]).to.eql(['KV_INVALID']);
    expect(getNode(4).served).to.eql([]);
  });
});
