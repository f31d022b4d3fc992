import assert from 'node:assert/strict';
import { cpSync } from 'node:fs';
import { once } from 'node:events';
import {
  connect as connectPlain,
  createServer,
  type AddressInfo,
  type Server,
  type Socket,
} from 'node:net';
import { connect, type TLSSocket } from 'node:tls';
import { TlsPorts } from '../../src/auth/accept.js';
import { Credentials } from '../../src/auth/credentials.js';
import { silentLog } from '../../src/observe/log.js';
import { itWithAllCases } from '../support/cases.js';
import { ManualClock } from '../support/manual-clock.js';
import { Certificates, pemOf } from './certificates.js';

/** A manual clock whose event-loop ticks advance only when the test says so. */
class SteppedClock extends ManualClock {
  turn: (() => void) | undefined;

  override atEndOfTick(run: () => void): void {
    this.turn = run;
  }
}

describe('accepting TLS connections', () => {
  let certificates: Certificates;
  let credentials: Credentials;
  let clock: SteppedClock;
  let ports: TlsPorts;
  let front: Server;
  let taken: Socket[];
  let clients: TLSSocket[];

  beforeEach(async () => {
    certificates = await Certificates.make();
    credentials = new Credentials(certificates.anyNode, () => Date.now());
    clock = new SteppedClock();
    taken = [];
    clients = [];
  });
  afterEach(() => {
    for (const socket of [...clients, ...taken]) socket.destroy();
    front.close();
    certificates.remove();
  });

  async function listen(callers: 'anyone' | 'nodes'): Promise<void> {
    const echo = createServer((socket) => {
      taken.push(socket.on('error', () => undefined));
      socket.pipe(socket);
    });
    const options = { credentials, mode: 'require', nodeName: 'node.quorate' } as const;
    ports = new TlsPorts({ ...options, clock, log: silentLog });
    front = ports.createListener(echo, { sockets: {}, callers });
    front.listen(0, '127.0.0.1');
    await once(front, 'listening');
  }

  function dial(session?: Buffer): TLSSocket {
    const { port } = front.address() as AddressInfo;
    const pem = pemOf(certificates.anyNode);
    const client = connect({
      port,
      host: '127.0.0.1',
      servername: 'node.quorate',
      session,
      ...pem,
    });
    clients.push(client.on('error', () => undefined));
    return client;
  }

  async function until(done: () => boolean): Promise<void> {
    const deadline = Date.now() + 10_000;
    while (!done()) {
      assert.ok(Date.now() < deadline, 'not within 10 s');
      await new Promise((resolve) => setTimeout(resolve, 2));
    }
  }

  it('starts at most 8 client handshakes per event-loop tick', async () => {
    await listen('anyone');
    for (let n = 0; n < 20; n++) dial();
    await until(() => ports.handshakesWaiting === 20);
    for (const expected of [8, 16, 20]) {
      const run = clock.turn;
      clock.turn = undefined;
      run?.();
      assert.equal(ports.handshakesWaiting, 20 - expected);
      await until(() => taken.length === expected);
    }
  });

  itWithAllCases(
    'starts handshakes on a port for other nodes at once, without the per-tick limit of clients',
    async () => {
      await listen('nodes');
      for (let n = 0; n < 20; n++) dial();
      await until(() => taken.length === 20);
      assert.equal(clock.turn, undefined);
    },
  );

  it('closes connections that never start a handshake', async () => {
    await listen('nodes');
    const { port } = front.address() as AddressInfo;
    const silent = connectPlain(port, '127.0.0.1');
    const ended = once(silent, 'end');
    await once(front, 'connection');
    const secure = dial();
    await until(() => taken.length === 1);
    clock.jump(10_000);
    await ended;
    secure.write('still here');
    assert.equal(String((await once(secure, 'data'))[0]), 'still here');
  });

  it('closes the connection of a peer when its certificate expires (D78)', async () => {
    await listen('nodes');
    const closed = once(dial().resume(), 'close');
    await until(() => taken.length === 1);
    clock.wallOffsetMs = credentials.expiresAtMs - 1001;
    clock.jump(1000);
    assert.equal(taken[0]?.destroyed, false);
    clock.jump(1000);
    assert.equal(taken[0].destroyed, true);
    await closed;
  });

  it('verifies the certificate of each connection, and resumes no session (D78)', async () => {
    await listen('nodes');
    const [session] = (await once(dial().resume(), 'session')) as [Buffer];
    const again = dial(session);
    await once(again, 'secureConnect');
    assert.equal(again.isSessionReused(), false);
  });

  it('uses a replaced server certificate for new connections, and keeps existing connections open', async () => {
    await listen('nodes');
    const before = dial();
    await once(before, 'secureConnect');
    const next = await certificates.node();
    for (const name of ['tls.crt', 'tls.key'])
      cpSync(`${next}/${name}`, `${certificates.anyNode}/${name}`);
    credentials.refresh();
    const after = dial();
    await once(after, 'secureConnect');
    const serials = [before, after].map((socket) => socket.getPeerCertificate().serialNumber);
    assert.notEqual(serials[0], serials[1]);
    before.write('still here');
    assert.equal(String((await once(before, 'data'))[0]), 'still here');
  });
});
