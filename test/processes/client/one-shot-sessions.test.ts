/** Sends writes to real nodes as a gRPC library does when it retries them. */
import { randomBytes } from 'node:crypto';
import { Client, credentials, Metadata } from '@grpc/grpc-js';
import { expect } from 'chai';
import type { RpcMethod } from '../../../proto/definitions.js';
import {
  OutcomeCode,
  type OperationMessage,
  type SessionMessage,
} from '../../../proto/messages.js';
import { healthWatchPath } from '../../../src/api/grpc/grpc-js/health-watches.js';
import { messageOf } from '../../../src/runtime/errors.js';
import { parsePort } from '../../../src/testing/ports.js';
import { rpc } from '../../../src/wire/rpc.js';
import { statusToError } from '../../../src/wire/status.js';
import { connectTo, framed, RawCall, waitUntil } from '../../api/client-port.js';
import { bytes, followerOf, startCluster, type RunningCluster } from '../support/fixture.js';

const createSession = (clockErrorMs = 0): SessionMessage => ({
  clientId: randomBytes(16),
  sequence: 1,
  notAfterMs: Date.now() + clockErrorMs + 45_000,
});

describe('writes that a gRPC library retries', function () {
  this.timeout(120_000);
  let running: RunningCluster;

  before(async () => {
    running = await startCluster({ flags: { 'election-ticks': '80' } });
  });
  after(() => running.stop());

  function sendRetry<Q extends object, R extends object>(
    node: number,
    method: RpcMethod<Q, R>,
    request: Q,
  ): Promise<R> {
    const client = new Client(
      running.cluster.node(node).clientAddress,
      credentials.createInsecure(),
    );
    const metadata = new Metadata();
    metadata.set('grpc-previous-rpc-attempts', '1');
    return new Promise((resolve, reject) => {
      const encode = (message: Q): Buffer => Buffer.from(method.request.encode(message));
      const decode = (message: Buffer): R => method.reply.decode(message);
      client.makeUnaryRequest(method.path, encode, decode, request, metadata, (error, reply) => {
        client.close();
        if (reply === undefined) reject(error ?? new Error('the call has no reply'));
        else resolve(reply);
      });
    });
  }

  /** Returns the counter's new value, or the text of the error. */
  const increment = (
    node: number,
    key: string,
    session: SessionMessage | null,
    delta = 1,
  ): Promise<unknown> =>
    sendRetry(node, rpc.increment, { key: bytes(key), delta, session }).then(
      ({ value }) => value,
      messageOf,
    );

  it('D21: count once with a one-shot session, even if all nodes get them at the same time', async () => {
    for (let expected = 1; expected <= 5; expected++) {
      const session = createSession();
      const values = await Promise.all([1, 2, 3].map((node) => increment(node, 'once', session)));
      expect(values).to.deep.equal([expected, expected, expected]);
    }
  });

  it('D939: fail without an effect if their session has no deadline', async () => {
    const [key, session] = [bytes('endless'), { ...createSession(), notAfterMs: 0 }];
    for (const node of [1, 2, 3])
      expect(await increment(node, 'endless', session)).to.match(/not_after_ms is missing/);
    const then = [{ increment: { key, delta: 1 } }];
    expect(await sendRetry(1, rpc.txn, { session, then }).catch(messageOf)).to.match(
      /not_after_ms is missing/,
    );
    const operations = [{ increment: { key, delta: 1, session } }];
    const { results } = await sendRetry(1, rpc.batch, { operations });
    expect(results?.[0]?.error?.message).to.match(/not_after_ms is missing/);
    expect(await increment(1, 'endless', createSession())).to.equal(1);
  });

  it('fail if their session was used for another write in the slot, which keeps its result', async () => {
    const session = createSession();
    expect(await increment(1, '{a}1', session)).to.equal(1);
    const mismatch = /FAILED_PRECONDITION.*used for another write/;
    expect(await increment(2, '{a}1', session, 5)).to.match(mismatch);
    expect(await increment(3, '{a}2', session)).to.match(mismatch);
    expect(await increment(3, '{b}1', session, 7)).to.equal(7);
    expect(await increment(3, '{a}1', createSession())).to.equal(2);
    expect(await increment(2, '{a}1', session)).to.equal(1);
  });

  it("fail without an effect if the client's clock is wrong", async () => {
    expect(await increment(1, 'clock', createSession(3_600_000))).to.match(
      /INVALID_ARGUMENT.*ahead/,
    );
    expect(await increment(1, 'clock', createSession(-3_600_000))).to.match(
      /FAILED_PRE.*not_after/,
    );
    expect(await increment(1, 'clock', createSession())).to.equal(1);
  });

  it('D400: fail with an unknown outcome within a batch, unlike its reads', async () => {
    const key = bytes('');
    const operations = [{ delete: { key, session: createSession() } }, { get: { key } }];
    const { results = [] } = await sendRetry(1, rpc.batch, { operations });
    expect(results.map(({ error }) => error?.outcome)).to.deep.equal([
      OutcomeCode.UNKNOWN,
      OutcomeCode.NOT_APPLIED,
    ]);
  });

  it('D401: are refused without a session, counted, and logged once', async () => {
    const { cluster } = running;
    const node = await followerOf(cluster);
    const key = bytes('unsafe');
    const [read, write] = [{ get: { key } }, { increment: { key, delta: 1 } }];
    await sendRetry(node, rpc.txn, { else: [read] });
    await sendRetry(node, rpc.batch, { operations: [read] });
    const refusals = await Promise.all([
      sendRetry(node, rpc.txn, { compare: [{ key, exists: true }], else: [write] }).catch(
        messageOf,
      ),
      sendRetry(node, rpc.batch, { operations: [read, write, write] }).catch(messageOf),
      sendRetry(node, rpc.put, { key, value: bytes('7') }).catch(messageOf),
      increment(node, 'unsafe', null),
    ]);
    for (const refusal of refusals)
      expect(refusal).to.match(
        /INVALID_ARGUMENT.*may have been applied: give every write a session/,
      );
    const sendCommand = (name: string): Promise<unknown> =>
      sendRetry(node, rpc.command, { protocol: 2, commands: [{ words: [bytes(name), key] }] }).then(
        () => 'served',
        messageOf,
      );
    expect(await sendCommand('GET')).to.equal('served');
    expect(await sendCommand('INCR')).to.match(/INVALID_ARGUMENT.*remove its retry policy/);
    expect(await increment(node, 'unsafe', createSession())).to.equal(1);
    const metrics = await fetch(`http://${cluster.node(node).httpAddress}/metrics`);
    expect(await metrics.text()).to.match(/^quorate_retried_writes_without_session_total 4$/m);
    const findWarnings = (): unknown => cluster.logTail(node, 1000).match(/has no session/g);
    await cluster.waitFor('a warning', 30_000, () => Promise.resolve(findWarnings() !== null));
    expect(findWarnings()).to.have.length(1);
  });

  it('D920: need a session on a Pipeline too, where they fail with an unknown outcome', async () => {
    const key = bytes('piped');
    // A stream of one request and one reply looks like a unary call.
    const send = async (write: OperationMessage): Promise<unknown> => {
      const { results = [] } = await sendRetry(1, rpc.pipeline, { operations: [write] });
      return results.map(({ error, increment: done }) => done?.value ?? error?.outcome);
    };
    const session = createSession();
    expect(await send({ increment: { key, delta: 1 } })).to.eql([OutcomeCode.UNKNOWN]);
    for (let attempt = 1; attempt <= 2; attempt++)
      expect(await send({ increment: { key, delta: 1, session } })).to.eql([1]);
    expect(await send({ delete: { key: bytes(''), session } })).to.eql([OutcomeCode.UNKNOWN]);
    expect(await send({ get: { key: bytes('') } })).to.eql([OutcomeCode.NOT_APPLIED]);
  });

  it('are refused if they change the cluster', async () => {
    const command = JSON.stringify({ kind: 'createShard', replication: 1 });
    expect(await sendRetry(1, rpc.changeCluster, { command }).catch(messageOf)).to.match(
      /INVALID_ARGUMENT.*may have been applied: remove its retry policy/,
    );
  });

  it('D403: end, as do watches, when their node is cut off from all others', async () => {
    const { cluster } = running;
    const node = await followerOf(cluster);
    const session = connectTo(parsePort(cluster.node(node).clientAddress));
    const health = new RawCall(session, healthWatchPath, framed(Buffer.alloc(0)));
    let isServing = false;
    health.stream.on('data', (reply: Buffer) => (isServing = reply.at(-1) === 1));
    const watch = new RawCall(
      session,
      rpc.watch.path,
      framed(rpc.watch.request.encode({ key: bytes('k') })),
    );
    // The put waits for the rest of its request, so that nothing else can end it.
    const put = new RawCall(session, rpc.put.path, undefined, { 'grpc-timeout': '100S' });
    await waitUntil('both watches have begun', () => isServing && watch.bytes > 0);
    await Promise.all(cluster.ids.filter((id) => id !== node).map((id) => cluster.kill(id)));
    await waitUntil(
      'the calls have ended',
      () => !isServing && [put, watch].every(({ status }) => status),
    );
    session.destroy();
    for (const { headers } of [put, watch])
      expect(statusToError(headers, '').message).to.include('it is isolated');
  });
});
