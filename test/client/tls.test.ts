import { expect } from 'chai';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, renameSync, rmSync, unlinkSync } from 'node:fs';
import { createServer as createPlain, type Http2Server } from 'node:http2';
import { createSecureServer } from 'node:http2';
import { createServer, type AddressInfo, type Server } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createCa, createNodeCertificate, createUserCertificate } from '../../src/auth/issue.js';
import { Attempts } from '../../src/client/attempts.js';
import { Connections } from '../../src/client/connections.js';
import { KvError, QuorateClient, type ClientOptions } from '../../src/client/index.js';
import { itWithAllCases } from '../support/cases.js';
import { ManualClock } from '../support/manual-clock.js';

const dayMs = 86_400_000;
const key = Buffer.from('a');

describe('a client with TLS', () => {
  let directory: string;
  const at = (name: string): string => join(directory, name);
  const servers: Server[] = [];

  /** Starts a server that answers each RPC with a distinctive status, and returns its address. */
  async function serve(server: Server): Promise<string> {
    servers.push(server);
    server.listen(0, '127.0.0.1');
    await once(server, 'listening');
    return `127.0.0.1:${(server.address() as AddressInfo).port}`;
  }

  const answering = (server: Http2Server): Server => {
    server.on('stream', (stream) => {
      stream.respond(
        { ':status': 200, 'grpc-status': '12', 'grpc-message': 'heard' },
        { endStream: true },
      );
    });
    server.on('sessionError', () => undefined);
    return server;
  };

  const withFolder = (folder: string): Promise<string> =>
    serve(
      answering(
        createSecureServer({
          cert: readFileSync(join(folder, 'tls.crt')),
          key: readFileSync(join(folder, 'tls.key')),
        }),
      ),
    );

  /** Sends a request and returns its result, which is 'heard' if the server received it. */
  async function ask(
    endpoint: string,
    options: Partial<ClientOptions>,
    call = (client: QuorateClient): Promise<unknown> => client.get({ key }),
  ): Promise<KvError> {
    const client = new QuorateClient({ endpoints: [endpoint], timeoutMs: 45_000, ...options });
    try {
      await call(client);
    } catch (error) {
      if (error instanceof KvError) return error;
      throw error;
    } finally {
      client.close();
    }
    throw new Error('the server has no keys');
  }

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-tls-'));
    const fromMs = Date.now() - 10 * dayMs;
    await createCa({ directory: at('ca'), fromMs });
    await createNodeCertificate({ directory: at('node'), ca: at('ca') });
    await createNodeCertificate({ directory: at('old'), ca: at('ca'), fromMs, days: 1 });
    await createUserCertificate({ directory: at('ann'), ca: at('ca'), name: 'ann' });
    await createCa({ directory: at('other-ca') });
    await createUserCertificate({ directory: at('bob'), ca: at('other-ca'), name: 'bob' });
  });

  after(() => {
    for (const server of servers) server.close();
    rmSync(directory, { recursive: true });
  });

  it('connects when given a certificate directory, the contents of its files, or only the CA certificate', async () => {
    const endpoint = await withFolder(at('node'));
    const text = (name: string): string => readFileSync(join(at('ann'), name), 'utf8');
    const contents = { ca: text('ca.crt'), cert: text('tls.crt'), key: text('tls.key') };
    for (const tls of [at('ann'), contents, { ca: contents.ca }])
      for (const batching of [true, false])
        expect((await ask(endpoint, { tls, batching })).message).to.match(/heard/);
  });

  itWithAllCases(
    'fails immediately on a TLS misconfiguration, with a remedy and the outcome notApplied',
    async () => {
      const tls = at('ann');
      const cases: [string, Partial<ClientOptions>, RegExp][] = [
        [
          await serve(answering(createPlain())),
          { tls },
          /takes no TLS: leave out --tls and QUORATE_TLS/,
        ],
        [await withFolder(at('old')), { tls }, /has expired: .*quorate cert node/],
        [await withFolder(at('node')), { tls: at('bob') }, /CA that is not in ca\.crt: .*--tls/],
        [await withFolder(at('ann')), { tls }, /certificate of a user: .*quorate cert node/],
        [
          await withFolder(at('node')),
          { tls, tlsName: 'node.sales' },
          /not for node\.sales: .*--tls-name/,
        ],
        [await serve(refusingPlain()), {}, /takes only connections with TLS: .*--tls/],
      ];
      for (const [endpoint, options, remedy] of cases) {
        const put = (client: QuorateClient): Promise<unknown> => client.put({ key, value: key });
        for (const call of [undefined, put]) {
          // A client that retried until its deadline would exceed the timeout of this test.
          const { message, outcome } = await ask(endpoint, options, call);
          expect(message).to.match(remedy);
          expect(outcome).to.equal('notApplied');
        }
      }
    },
  );

  it('keeps trying other nodes when only one has a wrong certificate', () => {
    const [code, outcome] = ['KV_UNAVAILABLE', 'notApplied'] as const;
    const expired = new KvError('expired', { code, outcome, tlsFailed: true });
    const leaderless = new KvError('no leader', { code, outcome });
    const clock = new ManualClock();
    const deadline = clock.wallMs() + 60_000;
    const alone = new Attempts(true, clock);
    expect(alone.recordFailure('a:1', expired, deadline)).to.be.a('number');
    expect(alone.recordFailure('a:1', expired, deadline)).to.equal(undefined);
    const attempts = new Attempts(true, clock);
    for (const [endpoint, error] of [
      ['a:1', expired],
      ['b:1', leaderless],
      ['a:1', expired],
    ] as const)
      expect(attempts.recordFailure(endpoint, error, deadline)).to.be.a('number');
  });

  it('uses a renewed certificate on its next connection', async () => {
    const endpoint = await withFolder(at('node'));
    await createUserCertificate({ directory: at('eve'), ca: at('other-ca'), name: 'eve' });
    const client = new QuorateClient({ endpoints: [endpoint], tls: at('eve') });
    const messageOf = (): Promise<string> => client.get({ key }).then(() => '', String);
    try {
      expect(await messageOf()).to.match(/not in ca\.crt/);
      await createUserCertificate({ directory: at('eve'), ca: at('ca'), name: 'eve', force: true });
      expect(await messageOf()).to.match(/heard/);
    } finally {
      client.close();
    }
  });

  it('reports which of its TLS files is missing or mismatched', async () => {
    const endpoints = ['127.0.0.1:1'];
    await createUserCertificate({ directory: at('dan'), ca: at('ca'), name: 'dan' });
    unlinkSync(join(at('dan'), 'tls.key'));
    expect(() => new QuorateClient({ endpoints, tls: at('dan') })).to.throw(/dan\/tls\.key/);
    expect(() => new QuorateClient({ endpoints, tls: at('none') })).to.throw(
      /none\/ca\.crt.*--tls/,
    );
    renameSync(join(at('bob'), 'tls.key'), join(at('dan'), 'tls.key'));
    expect(() => new QuorateClient({ endpoints, tls: at('dan') })).to.throw(/not the key of/);
  });

  it('requires TLS to send an auth token to a remote host', () => {
    const options = { endpoints: ['127.0.0.1:7400', '10.0.0.1:7400'], token: 'qt-1-secret' };
    expect(() => new QuorateClient(options)).to.throw(RangeError, /10\.0\.0\.1:7400 only with TLS/);
    new QuorateClient({ ...options, tls: at('ann') }).close();
  });

  it('also requires TLS to send an auth token to a leader at a remote address', async () => {
    const here = await serve(answering(createPlain()));
    const connections = new Connections(undefined, { token: 'qt-1-secret' });
    connections.getConnection(here);
    // The same port, under an address that the client treats as remote.
    const elsewhere = here.replace('127.0.0.1', '0.0.0.0');
    expect(() => connections.getConnection(elsewhere)).to.throw(
      KvError,
      /0\.0\.0\.0:\d+ only with TLS/,
    );
    connections.close();
  });
});

/** Imitates a port that requires TLS: sends SETTINGS, then GOAWAY with INADEQUATE_SECURITY. */
function refusingPlain(): Server {
  const settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
  const goaway = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 12];
  return createServer((socket) => {
    socket.on('error', () => undefined);
    socket.once('data', () => socket.resume().end(Buffer.from([...settings, ...goaway])));
  });
}
