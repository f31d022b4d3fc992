import { createServer, type ServerHttp2Session } from 'node:http2';
import type { AddressInfo } from 'node:net';
import { expect } from 'chai';
import { Forwarder } from '../../src/router/forwarder.js';
import { frameMessage } from '../../src/wire/grpc-frame.js';
import type { KvError } from '../../src/errors.js';
import { systemClock } from '../../src/observe/clock.js';
import type { NodeConnections } from '../../src/wire/node-connections.js';
import { Line } from '../support/line.js';

interface Node {
  readonly address: string;
  readonly sessions: ServerHttp2Session[];
  /** Asks it over a forwarder of its own; resolves with what went wrong. */
  ask(): Promise<KvError | undefined>;
  readonly forwarder: Forwarder;
}

/** A node that says yes to everything, reached over `line` if there is one. */
async function withNode(run: (node: Node, line: Line) => Promise<void>): Promise<void> {
  const sessions: ServerHttp2Session[] = [];
  const server = createServer();
  server.on('session', (session) => sessions.push(session.on('error', () => undefined)));
  server.on('stream', (stream) => {
    stream.on('error', () => undefined).resume();
    stream.respond({ 'content-type': 'application/grpc' }, { waitForTrailers: true });
    stream.on('wantTrailers', () => {
      stream.sendTrailers({ 'grpc-status': '0' });
    });
    stream.end(frameMessage(new Uint8Array()));
  });
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
  const target = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  const line = await Line.open({ target });
  const forwarder = new Forwarder(systemClock);
  const call = { forwarded: false, ended: false, mayHaveApplied: false };
  const ask = (): Promise<KvError | undefined> =>
    new Promise((resolve) => {
      const deadlineMs = systemClock.monotonicMs() + 60_000;
      const request = { address: line.endpoint, path: '/x', request: new Uint8Array() };
      forwarder.forward({ ...request, call: { ...call, deadlineMs } }, resolve);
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
  it('has large receive windows, for each stream and in total', () =>
    withNode(async ({ ask, sessions }) => {
      expect(await ask()).to.equal(undefined);
      // What came before the second call has been read by then.
      expect(await ask()).to.equal(undefined);
      const [{ remoteSettings, state } = {}] = sessions;
      expect(remoteSettings?.initialWindowSize).to.be.at.least(8_000_000);
      expect(state?.remoteWindowSize).to.be.at.least(8_000_000);
    }));

  it('is replaced for the next call if it dies silently', () =>
    withNode(async ({ ask, sessions }, line) => {
      expect(await ask()).to.equal(undefined);
      line.forgetConnections();
      const error = await ask();
      expect([error?.code, error?.outcome]).to.deep.equal(['KV_UNKNOWN_OUTCOME', 'unknown']);
      expect(error?.message).to.contain('nothing was heard');
      expect(await ask()).to.equal(undefined);
      expect(sessions).to.have.length(2);
    })).timeout(60_000);

  it('is replaced when its stream ids run out, and the failed call reports "not applied"', () =>
    withNode(async ({ ask, sessions, forwarder }, line) => {
      expect(await ask()).to.equal(undefined);
      const connections = Reflect.get(forwarder, 'connections') as NodeConnections;
      const session: unknown = Reflect.get(connections.getConnection(line.endpoint), 'session');
      // As after 2^30 calls.
      (session as { setNextStreamID(id: number): void }).setNextStreamID(2 ** 31 - 1);
      const errors = [await ask(), await ask(), await ask()].filter((each) => each !== undefined);
      expect(errors.map(({ code, outcome }) => [code, outcome])).to.deep.equal([
        ['KV_UNAVAILABLE', 'notApplied'],
      ]);
      expect(sessions).to.have.length(2);
    }));

  it('is not opened while this node is stopping', () =>
    withNode(async ({ ask, sessions, forwarder }) => {
      forwarder.close();
      const error = await ask();
      expect([error?.code, error?.outcome]).to.deep.equal(['KV_UNAVAILABLE', 'notApplied']);
      expect(error?.message).to.contain('this node is stopping');
      expect(sessions).to.have.length(0);
    }));
});
