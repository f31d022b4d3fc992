import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { constants } from 'node:http2';
import { expect } from 'chai';
import { GrpcJsServer } from '../../../src/api/grpc/grpc-js/grpc-js-server.js';
import {
  publicStreamsMax,
  Relay,
  type RelayOptions,
} from '../../../src/api/grpc/lean/relay/relay.js';
import { RequestBudget } from '../../../src/api/grpc/request-budget.js';
import { defaultLimits } from '../../../src/config/limits.js';
import { systemClock as clock } from '../../../src/runtime/clock.js';
import { Deadlines } from '../../../src/router/calls/deadlines.js';
import { connectTo, endpointKinds, framed, openPort, RawCall, waitUntil } from '../client-port.js';

const check = {
  ':method': 'POST',
  ':path': '/grpc.health.v1.Health/Check',
  'content-type': 'application/grpc',
};

function openRelay(options?: RelayOptions): Relay {
  const terms = { limits: defaultLimits, clock, deadlines: new Deadlines(clock) };
  const requestBudget = new RequestBudget(terms);
  return new Relay(new GrpcJsServer({ terms, requestBudget, methods: new Map() }), options);
}

describe('the in-process connection over which a node relays RPCs to its grpc-js server', () => {
  it('opens a new HTTP/2 session before stream ids run out', async () => {
    const endpoint = openRelay({ streamsMax: 4 });
    const call = async (): Promise<unknown> => {
      const headers = { ':method': 'POST', ':path': '/x', 'content-type': 'application/grpc' };
      const stream = endpoint.request(headers, false);
      const { session } = stream ?? {};
      const status = new Promise((resolve) => {
        stream?.on('error', resolve).on('response', (fields) => {
          resolve(fields['grpc-status']);
        });
      });
      stream?.resume().end();
      expect(await status).to.equal('12');
      return session;
    };
    const first = endpoint.request({ ':method': 'POST', ':path': '/x' }, false);
    first?.on('error', () => undefined).resume();
    await waitUntil('the session', () => first?.session?.connecting === false);
    // Leaves only three more stream ids.
    const session: unknown = first?.session;
    (session as { setNextStreamID(id: number): void }).setNextStreamID(2 ** 31 - 5);
    const sessions = new Set<unknown>();
    for (let n = 0; n < 10; n++) sessions.add(await call());
    expect(sessions.size).to.equal(3);
    endpoint.close();
  });

  it('propagates a cancellation, even before the RPC has reached grpc-js', async () => {
    const relay = openRelay();
    // The first RPC starts while the session is still connecting.
    for (let n = 0; n < 2; n++) {
      const inner = relay.request(check, false);
      if (inner === undefined) throw new Error('no stream');
      relay.cancel(inner);
      await once(inner, 'close');
      expect(inner.rstCode).to.equal(constants.NGHTTP2_CANCEL);
    }
    relay.close();
  });

  it('rejects a new unauthenticated RPC, but not an authenticated one, while too many are pending', () => {
    const relay = openRelay();
    const request = (isAnonymous: boolean): void => {
      relay.request(check, isAnonymous)?.on('error', () => undefined);
    };
    for (let n = 0; n < publicStreamsMax; n++) request(true);
    expect(() => request(true)).to.throw('too many unauthenticated calls');
    expect(() => request(false)).not.to.throw();
    relay.close();
  });
});

/** Returns the kernel's TCP timer state for the only connection accepted on a local port. */
function timerOf(port: number): string | undefined {
  const local = `:${port.toString(16).toUpperCase().padStart(4, '0')}`;
  const rows = readFileSync('/proc/net/tcp', 'utf8').split('\n').slice(1);
  const established = '01';
  for (const row of rows) {
    const [, address, , state, , timer] = row.trim().split(/\s+/);
    if (address?.endsWith(local) === true && state === established) return timer;
  }
  return undefined;
}

// Only Linux exposes the TCP timer state.
if (process.platform === 'linux')
  for (const kind of endpointKinds)
    it(`the ${kind} endpoint enables TCP keep-alive`, async () => {
      const port = await openPort({ kind, unaryMethods: new Map() });
      const session = connectTo(port.port);
      const call = new RawCall(session, '/quorate.v1.Admin/Status', framed(new Uint8Array()));
      await call.closed;
      // Timer 2 is keepalive. Timer 1 (retransmission) clears once the last segment is
      // acknowledged.
      await waitUntil('its timer', () => timerOf(port.port)?.startsWith('02:') === true);
      session.destroy();
      await port.close();
    });
