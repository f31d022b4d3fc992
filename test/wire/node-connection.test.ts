import { once } from 'node:events';
import { createServer, type ServerHttp2Session } from 'node:http2';
import type { AddressInfo } from 'node:net';
import { expect } from 'chai';
import { Forwarder } from '../../src/router/forwarding/forwarder.js';
import { Call } from '../../src/shard/base/call.js';
import { frameMessage } from '../../src/wire/grpc-frame.js';
import type { KvError } from '../../src/runtime/errors.js';
import { systemClock } from '../../src/runtime/clock.js';
import type { NodeConnections } from '../../src/wire/node-connections.js';
import { dialPlain } from '../../src/runtime/network/dial.js';
import { NodeConnection } from '../../src/wire/node-connection.js';
import { until } from '../client/support/fake-cluster.js';
import { Line } from '../support/line.js';
import { identifyAs } from '../support/node-identity.js';

interface Node {
  readonly address: string;
  readonly sessions: ServerHttp2Session[];
  /**
   * Sends a request to the node through a dedicated forwarder, and resolves with the error, if any.
   */
  ask(): Promise<KvError | undefined>;
  readonly forwarder: Forwarder;
}

/** Runs a test against a node that accepts every request, optionally reached over `line`. */
async function withNode(run: (node: Node, line: Line) => Promise<void>): Promise<void> {
  const sessions: ServerHttp2Session[] = [];
  const server = createServer();
  server.on('session', (session) => sessions.push(session.on('error', () => undefined)));
  server.on(
    'stream',
    identifyAs(2, (stream) => {
      stream.on('error', () => undefined).resume();
      stream.respond({ 'content-type': 'application/grpc' }, { waitForTrailers: true });
      stream.on('wantTrailers', () => {
        stream.sendTrailers({ 'grpc-status': '0' });
      });
      stream.end(frameMessage(new Uint8Array()));
    }),
  );
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
  const target = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  const line = await Line.open({ target });
  const forwarder = new Forwarder(systemClock, { clusterId: '', identity: '' });
  const ask = (): Promise<KvError | undefined> =>
    new Promise((resolve) => {
      const deadlineMs = systemClock.monotonicMs() + 60_000;
      const request = { address: line.endpoint, path: '/x', request: new Uint8Array() };
      forwarder.forward({ node: 2, ...request, call: new Call(deadlineMs) }, resolve);
    });
  try {
    await run({ address: target, sessions, ask, forwarder }, line);
  } finally {
    forwarder.close();
    await line.close();
    await new Promise((resolve) => server.close(resolve));
  }
}

describe('the connection to a node', () => {
  it('uses large receive windows, per stream and per connection', () =>
    withNode(async ({ ask, sessions }) => {
      expect(await ask()).to.equal(undefined);
      // Once the second RPC completes, all earlier frames have been read.
      expect(await ask()).to.equal(undefined);
      const [{ remoteSettings, state } = {}] = sessions;
      expect(remoteSettings?.initialWindowSize).to.be.at.least(8_000_000);
      expect(state?.remoteWindowSize).to.be.at.least(8_000_000);
    }));

  it('reconnects for the next RPC if the connection dies silently', () =>
    withNode(async ({ ask, sessions }, line) => {
      expect(await ask()).to.equal(undefined);
      line.forgetConnections();
      const error = await ask();
      expect([error?.code, error?.outcome]).to.deep.equal(['KV_UNKNOWN_OUTCOME', 'unknown']);
      expect(error?.message).to.contain('nothing was heard');
      expect(await ask()).to.equal(undefined);
      expect(sessions).to.have.length(2);
    })).timeout(60_000);

  it('reconnects when stream ids run out, and reports the failed RPC as "not applied"', () =>
    withNode(async ({ ask, sessions, forwarder }, line) => {
      expect(await ask()).to.equal(undefined);
      const connections = Reflect.get(forwarder, 'connections') as NodeConnections;
      const session: unknown = Reflect.get(connections.getConnection(line.endpoint), 'session');
      // Simulates the state after 2^30 RPCs.
      (session as { setNextStreamID(id: number): void }).setNextStreamID(2 ** 31 - 1);
      const errors = [await ask(), await ask(), await ask()].filter((each) => each !== undefined);
      expect(errors.map(({ code, outcome }) => [code, outcome])).to.deep.equal([
        ['KV_UNAVAILABLE', 'notApplied'],
      ]);
      expect(sessions).to.have.length(2);
    }));

  it('answers the liveness check of a quiet call, also after it has been given up', () =>
    withNode(async ({ address }) => {
      const connection = new NodeConnection(address, () => () => undefined, dialPlain);
      const stream = connection.open({ ':path': '/x' });
      await once(stream, 'response');
      connection.abandonAddress();
      const { progress } = connection;
      connection.pingToConfirmUpload();
      await until('the ping is answered', () => connection.progress > progress);
      expect(connection.acceptsCalls).to.equal(false);
      stream.end().resume();
    }));

  it('opens no connection while the local node is shutting down', () =>
    withNode(async ({ ask, sessions, forwarder }) => {
      forwarder.close();
      const error = await ask();
      expect([error?.code, error?.outcome]).to.deep.equal(['KV_UNAVAILABLE', 'notApplied']);
      expect(error?.message).to.contain('this node is stopping');
      expect(sessions).to.have.length(0);
    }));
});
