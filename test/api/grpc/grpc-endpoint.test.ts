import { readFileSync } from 'node:fs';
import { Server } from '@grpc/grpc-js';
import { expect } from 'chai';
import { GrpcEndpoint } from '../../../src/api/grpc/lean/relay/relay.js';
import { connectTo, endpointKinds, framed, openPort, RawCall, waitUntil } from '../client-port.js';

const origin = { identity: '', isUser: false };

describe('the in-process connection over which a node relays RPCs to its grpc-js server', () => {
  it('opens a new HTTP/2 session before stream ids run out', async () => {
    const endpoint = new GrpcEndpoint({
      server: new Server(),
      publicServer: new Server(),
      streamsMax: 4,
    });
    const call = async (): Promise<unknown> => {
      const headers = { ':method': 'POST', ':path': '/x', 'content-type': 'application/grpc' };
      const stream = endpoint.request(headers, origin);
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
    const first = endpoint.request({ ':method': 'POST', ':path': '/x' }, origin);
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
