import { expect } from 'chai';
import { PeerEndpoint } from '../../../src/api/grpc/peer-endpoint.js';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { defaultLimits } from '../../../src/config/limits.js';
import { KvError } from '../../../src/runtime/errors.js';
import { systemClock, type Clock } from '../../../src/runtime/clock.js';
import { Deadlines } from '../../../src/router/calls/deadlines.js';
import type { BlockingControl } from '../../../src/router/forwarding/forwarder.js';
import { PeerForwarder, unsentBytesMax } from '../../../src/router/forwarding/peer-forwarder.js';
import { ReplyMemory } from '../../../src/router/memory/reply-memory.js';
import type { UnaryDone, UnaryMethod } from '../../../src/router/calls/unary.js';
import { Call } from '../../../src/shard/base/call.js';
import { CallChannel, type CallHandlers } from '../../../src/transport/call-channel.js';
import { FrameKind } from '../../../src/transport/frame.js';
import { rpc } from '../../../src/wire/rpc.js';
import { itWithAllCases } from '../../support/cases.js';
import {
  Stage,
  advanceUntil,
  atEndOfTick,
  bulky,
  host,
  numbered,
  until,
} from '../../transport/fixture.js';
import type { NodeOptions } from '../../transport/fixture.js';
import { ManualClock } from '../../support/manual-clock.js';

interface ServedRequest {
  readonly text: string;
  readonly call: Call;
  readonly done: UnaryDone;
}

/** A forwarded request, with every answer that its callback has received. */
interface SentRequest {
  readonly call: Call;
  readonly answers: (KvError | Uint8Array | undefined)[];
}

interface SendOptions {
  readonly timeoutMs?: number;
  readonly path?: string;
  readonly blocking?: BlockingControl;
}

const describeAnswers = ({ answers }: SentRequest): readonly string[] =>
  answers.map((answer) =>
    answer instanceof KvError ? `${answer.code} ${answer.outcome}` : String(answer),
  );

const allAnswered = (...requests: readonly SentRequest[]): Promise<void> =>
  until('all requests are answered', () => requests.every(({ answers }) => answers.length > 0));

describe('requests that a node forwards on its peer connection to the leader', () => {
  let stage: Stage;
  let clock: Clock;
  let deadlines: Deadlines;

  beforeEach(() => {
    stage = new Stage();
    clock = systemClock;
    deadlines = new Deadlines(clock);
  });

  afterEach(async () => {
    await stage.close();
    deadlines.close();
  });

  /** Starts node 1, which forwards through a proxy to node 2. The test answers for node 2. */
  async function connectNodes(followerOptions: NodeOptions = {}, leaderOptions: NodeOptions = {}) {
    const served: ServedRequest[] = [];
    const fallenBack: number[] = [];
    const statuses: string[] = [];
    const method: UnaryMethod = (request, call, done) => {
      served.push({ text: String(request), call, done });
    };
    const accessControl = { isEnabled: false };
    const replyMemory = new ReplyMemory(MiB, clock);
    const load = { isBusy: false, reports: 0 };
    const endpoint = new PeerEndpoint({
      accessControl,
      environment: { limits: defaultLimits, clock, deadlines, replyMemory },
      unaryMethods: new Map([rpc.put, rpc.get].map(({ path }) => [path, method])),
      isBusy: () => load.isBusy,
      onCall: () => (status) => statuses.push(status),
    });
    const forwarder = new PeerForwarder({
      clock,
      fallback: { forward: ({ request }) => fallenBack.push(request.length) },
      atEndOfTick: (run) => setImmediate(run),
    });
    const callHandlers: CallHandlers = {
      onOutgoing: (node, channel) => forwarder.attach(node, channel, () => load.reports++),
      onIncoming: (channel) => endpoint.attach(channel),
    };
    const leader = await stage.node(2, { peers: { 1: 1 }, callHandlers, ...leaderOptions });
    const wire = await stage.wire(() => leader.port);
    const peers = { 2: wire.port };
    const follower = await stage.node(1, { peers, callHandlers, ...followerOptions });
    await until('connected', () => follower.isConnected(2));
    const send = (body: string | Buffer, options: SendOptions = {}): SentRequest => {
      const { timeoutMs = 60_000, path = rpc.put.path, blocking } = options;
      const deadlineMs = clock.monotonicMs() + timeoutMs;
      const call = new Call(deadlineMs);
      const answers: SentRequest['answers'] = [];
      const request = { node: 2, address: host, path, request: Buffer.from(body), call, blocking };
      forwarder.forward(request, (error, reply) => answers.push(error ?? reply));
      return { call, answers };
    };
    const arrived = (count: number): Promise<void> =>
      until(`${count} requests have arrived`, () => served.length >= count);
    const parts = { endpoint, accessControl, replyMemory, follower, leader, wire, load };
    return { send, served, arrived, fallenBack, statuses, ...parts };
  }

  it('share one write with the Raft messages of their tick, and get their own replies in any order', async () => {
    const { send, served, arrived, statuses, follower, leader, wire } = await connectNodes();
    const pieces: string[] = [];
    wire.damage = (piece) => (pieces.push(piece.toString('latin1')), piece);
    const servedBeforeMessage: number[] = [];
    leader.receiver.onFrame = () => servedBeforeMessage.push(served.length);
    const sent = ['first', 'second', 'third'].map((text) => send(text));
    follower.send(2, 1, numbered(1));
    await arrived(3);
    expect(pieces.filter((piece) => /first.*second.*third/s.test(piece))).to.have.length(1);
    expect(servedBeforeMessage).to.deep.equal([0]);
    expect(served.map(({ call }) => call.forwarded)).to.deep.equal([true, true, true]);
    const [first, second, third] = served;
    third?.done(undefined, Buffer.from('3'));
    second?.done(new KvError('no', { code: 'KV_NOT_LEADER', outcome: 'notApplied' }), undefined);
    first?.done(undefined, Buffer.from('1'));
    await allAnswered(...sent);
    expect(sent.flatMap(describeAnswers)).to.deep.equal(['1', 'KV_NOT_LEADER notApplied', '3']);
    expect(sent.map(({ call }) => call.mayHaveApplied)).to.deep.equal([true, false, true]);
    expect(statuses).to.deep.equal(['OK', 'UNAVAILABLE', 'OK']);
  });

  it('report to the sender whether the leader is busy', async () => {
    const { send, served, arrived, load } = await connectNodes();
    for (const [n, isBusy] of [false, true, false].entries()) {
      load.isBusy = isBusy;
      const sent = send('put');
      await arrived(n + 1);
      served[n]?.done(undefined, Buffer.from('ok'));
      await allAnswered(sent);
      expect([describeAnswers(sent), load.reports]).to.deep.equal([['ok'], Math.min(n, 1)]);
    }
  });

  it('D41: keep their own deadlines, and a late result does not answer the next user of the id', async () => {
    const manualClock = new ManualClock();
    deadlines.close();
    [clock, deadlines] = [manualClock, new Deadlines(manualClock)];
    const { send, served, arrived } = await connectNodes();
    const [late, patient] = [send('late', { timeoutMs: 300 }), send('patient')];
    await arrived(2);
    for (const { call } of served) call.markMayHaveApplied();
    await advanceUntil(manualClock, 'the deadline passes', () => late.answers.length > 0);
    const [next, expired] = [send('next'), send('expired', { timeoutMs: -1 })];
    await arrived(3);
    for (const { text, done } of served) done(undefined, Buffer.from(text));
    await allAnswered(patient, next, expired);
    expect([late, patient, next, expired].map(describeAnswers)).to.deep.equal([
      ['KV_DEADLINE unknown'],
      ['patient'],
      ['next'],
      ['KV_DEADLINE notApplied'],
    ]);
    expect(served.map(({ text }) => text)).to.deep.equal(['late', 'patient', 'next']);
  });

  it('D79: have an unknown outcome when the connection is lost, end at the leader, and are not sent again', async () => {
    const { send, served, arrived, fallenBack, follower, wire } = await connectNodes();
    const lost = send('lost');
    await arrived(1);
    wire.cut();
    await allAnswered(lost);
    expect(lost.call.mayHaveApplied).to.equal(true);
    await until('the request has ended at the leader', () => served[0]?.call.ended === true);
    await until('connected again', () => follower.isConnected(2));
    const next = send('next');
    await arrived(2);
    for (const { text, done } of served) done(undefined, Buffer.from(text));
    await allAnswered(next);
    expect([lost, next].map(describeAnswers)).to.deep.equal([
      ['KV_UNKNOWN_OUTCOME unknown'],
      ['next'],
    ]);
    expect([served.length, fallenBack.length, deadlines.size]).to.deep.equal([2, 0, 0]);
  });

  itWithAllCases(
    'are not dropped when the full queue of the connection drops Raft messages',
    async () => {
      const { send, arrived, follower } = await connectNodes({ limits: { queueBytesMax: KiB } });
      follower.send(2, 1, bulky(16 * MiB));
      await Promise.resolve();
      follower.send(2, 1, numbered(1));
      send('kept');
      await arrived(1);
      expect(follower.figure('messagesDropped')).to.equal(1);
    },
  );

  it('take the HTTP/2 connection if they are large, or while too many bytes are unsent', async () => {
    const { send, arrived, fallenBack } = await connectNodes();
    const half = unsentBytesMax / 2;
    for (const bytes of [unsentBytesMax + 1, half, half, 1]) send(Buffer.alloc(bytes));
    await arrived(2);
    send(Buffer.alloc(half));
    await arrived(3);
    expect(fallenBack).to.deep.equal([unsentBytesMax + 1, 1]);
  });

  it('D79: are all answered before the leader stops, and later ones are rejected as not applied', async () => {
    const { send, served, arrived, endpoint, leader } = await connectNodes();
    let isDrained = false;
    const sent = [send('crosses the notice')];
    const drained = endpoint.drain(60_000).then(() => (isDrained = true));
    let rejected: SentRequest | undefined;
    await until('the follower sends no more requests', () => {
      const request = send('later');
      if (request.answers.length > 0) rejected = request;
      else sent.push(request);
      return rejected !== undefined;
    });
    await arrived(sent.length);
    await atEndOfTick();
    expect(isDrained).to.equal(false);
    for (const { done } of served) done(undefined, Buffer.from('applied'));
    await drained;
    expect(sent.flatMap(describeAnswers)).to.deep.equal(sent.map(() => 'applied'));
    expect(rejected && describeAnswers(rejected)).to.deep.equal(['KV_UNAVAILABLE notApplied']);
    expect(rejected?.call.mayHaveApplied).to.equal(false);
    expect(leader.figure('malformed')).to.equal(0);
  });

  it('D66: tell the leader when the client of a blocking command stops waiting', async () => {
    const { send, served, arrived } = await connectNodes();
    const client = new AbortController();
    const encodeUnblockRequest = (): Buffer => Buffer.from('unblock');
    const blocked = send('BLPOP', { blocking: { signal: client.signal, encodeUnblockRequest } });
    client.abort();
    await arrived(2);
    for (const { text, done } of served) done(undefined, Buffer.from(text));
    await allAnswered(blocked);
    expect(served.map(({ text }) => text)).to.deep.equal(['BLPOP', 'unblock']);
    expect(describeAnswers(blocked)).to.deep.equal(['BLPOP']);
  });

  itWithAllCases('start only as fast as their large replies can be sent', async () => {
    const { send, served, follower } = await connectNodes();
    const sent = Array.from({ length: 100 }, () => send('get', { path: rpc.get.path }));
    let [answered, runningMax] = [0, 0];
    await until('all reads have started', () => {
      runningMax = Math.max(runningMax, served.length - answered);
      while (answered < served.length) served[answered++]?.done(undefined, Buffer.alloc(MiB));
      return answered === sent.length;
    });
    await allAnswered(...sent);
    const sizes = sent.flatMap(({ answers }) => answers.map((each) => (each as Buffer).length));
    expect(sizes).to.deep.equal(sent.map(() => MiB));
    expect(runningMax).to.be.at.most(32);
    expect(follower.receiver.breaks).to.equal(0);
  });

  itWithAllCases(
    'D425: run again later if they are large reads and the connection is congested',
    async () => {
      const { send, served, arrived, statuses } = await connectNodes();
      const sent = ['first', 'failing', 'last', 'small', 'write'].map((text) => send(text));
      await arrived(5);
      const large = Buffer.alloc(32 * MiB);
      const sizes = [32 * MiB, 32 * MiB, 2 * MiB, 10, 2 * MiB];
      for (const [n, { text, call, done }] of served.entries()) {
        call.isReadOnly = text !== 'write';
        done(undefined, large.subarray(0, sizes[n]));
      }
      expect(statuses).to.have.length(3);
      await allAnswered(...sent.slice(3));
      await arrived(6);
      // The first restarted read has reserved all the room, and frees it even though it fails.
      expect(served).to.have.length(6);
      served[5]?.done(
        new KvError('no', { code: 'KV_NOT_LEADER', outcome: 'notApplied' }),
        undefined,
      );
      await arrived(7);
      served[6]?.done(undefined, Buffer.from('again'));
      await allAnswered(...sent);
      expect(served.slice(5).map(({ text }) => text)).to.deep.equal(['failing', 'last']);
      expect(sent.slice(1, 3).flatMap(describeAnswers)).to.deep.equal([
        'KV_NOT_LEADER notApplied',
        'again',
      ]);
    },
  );

  it('D480: count as large replies until they are sent', async () => {
    const { send, served, arrived, replyMemory } = await connectNodes();
    const sent = send('write');
    await arrived(1);
    served[0]?.done(undefined, Buffer.alloc(2 * MiB));
    expect(replyMemory.bytes).to.equal(2 * MiB);
    await allAnswered(sent);
    await until('the reply is released', () => replyMemory.bytes === 0);
  });

  it('D480: let other requests start while they wait for memory', async () => {
    const { send, served, arrived } = await connectNodes();
    // Flow control lets fewer calls than this run at once, even if it parks slow ones.
    const sent = Array.from({ length: 1000 }, () => send('get', { path: rpc.get.path }));
    const requeues: ((resume: () => void) => void)[] = [];
    await until('all requests have started', () => {
      for (const { call } of served.slice(requeues.length))
        if (call.suspend !== undefined) requeues.push(call.suspend());
      return requeues.length === sent.length;
    });
    served[0]?.done(new KvError('no', { code: 'KV_NOT_LEADER', outcome: 'notApplied' }), undefined);
    for (const [n, requeue] of requeues.entries())
      requeue(() => served[n]?.done(undefined, Buffer.from('resumed')));
    await allAnswered(...sent);
    expect(sent.flatMap(describeAnswers).filter((text) => text === 'resumed')).to.have.length(999);
    send('later', { path: rpc.get.path });
    await arrived(1001);
  });

  it('fail as not applied if the leader does not know their RPC', async () => {
    const { send } = await connectNodes();
    const sent = send('scan', { path: rpc.scanPage.path });
    await allAnswered(sent);
    expect(describeAnswers(sent)).to.deep.equal(['KV_UNIMPLEMENTED notApplied']);
  });

  it('are rejected on a connection without TLS while permissions are enabled', async () => {
    const { send, served, accessControl } = await connectNodes();
    accessControl.isEnabled = true;
    const sent = send('put');
    await allAnswered(sent);
    expect([describeAnswers(sent), served]).to.deep.equal([['KV_UNAVAILABLE notApplied'], []]);
    expect(String(sent.answers[0])).to.contain('--tls-mode require');
  });

  it('D78: avoid a connection whose certificate is about to expire', () => {
    const fallenBack: number[] = [];
    const forwarder = new PeerForwarder({
      clock,
      fallback: { forward: ({ call }) => fallenBack.push(call.deadlineMs) },
      atEndOfTick: () => undefined,
    });
    for (const minutes of [2, 60]) {
      const expiresAtMs = clock.wallMs() + minutes * 60_000;
      const socket = { write: () => undefined, scheduleFlush: () => undefined, expiresAtMs };
      const channel = new CallChannel(socket, (own) => forwarder.attach(2, own, () => undefined));
      const call = new Call(minutes);
      const request = { node: 2, address: host, path: rpc.put.path, request: Buffer.of(1), call };
      forwarder.forward(request, () => undefined);
      expect(channel.hasQueuedRecords).to.equal(minutes === 60);
    }
    expect(fallenBack).to.deep.equal([2]);
  });

  it('close the connection if a record is malformed', async () => {
    const { leader, served } = await connectNodes({}, { peers: { 1: 1, 3: 1 } });
    const peer = await stage.rawPeer(leader.port);
    peer.hello({ nodeId: 3, toNodeId: 2, directoryId: Buffer.alloc(16, 3) });
    expect((await peer.reply()).accepted).to.equal(true);
    peer.send(FrameKind.calls, Buffer.alloc(5));
    await until('the connection is closed', () => peer.closed);
    expect([leader.figure('malformed'), served.length]).to.deep.equal([1, 0]);
  });
});
