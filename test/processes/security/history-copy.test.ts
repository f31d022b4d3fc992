/** Tests the copying of the watch history between three real nodes that use TLS and access control. */
import { expect } from 'chai';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import type { IncomingMessage } from 'node:http';
import { get } from 'node:https';
import { text as readText } from 'node:stream/consumers';
import { KiB } from '../../../src/runtime/bytes.js';
import { addToken } from '../../../src/cli/security/auth-steps.js';
import { Connections } from '../../../src/client/connections.js';
import { QuorateClient } from '../../../src/client/index.js';
import { callUnary } from '../../../src/client/unary-call.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { rpc } from '../../../src/wire/rpc.js';
import { toKvError } from '../../../src/wire/status.js';
import { Certificates, pemOf } from '../../auth/certificates.js';
import { bytes } from '../support/fixture.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { warmHosts } from '../support/node-hosts.js';

const prefix = '{config}/';

describe('the watch history of a cluster with TLS and access control', function () {
  this.timeout(300_000);
  let certificates: Certificates;
  let cluster: LocalCluster;
  let adminCertificate: string;
  let admin: QuorateClient;
  let adminToken: string;

  /** Returns the body of a page on a node's HTTP port, or undefined unless it has the status 200. */
  async function fetchPage(id: number, path: string): Promise<string | undefined> {
    const request = get(`https://${cluster.node(id).httpAddress}${path}`, {
      ca: pemOf(adminCertificate).ca,
      servername: 'node.quorate',
      headers: { authorization: `Bearer ${adminToken}` },
      agent: false,
    });
    try {
      const [response] = (await once(request, 'response')) as [IncomingMessage];
      const body = await readText(response);
      return response.statusCode === 200 ? body : undefined;
    } catch (error) {
      // A starting node does not listen yet.
      if ((error as NodeJS.ErrnoException).code === 'ECONNREFUSED') return undefined;
      throw error;
    }
  }

  const waitUntilReady = (id: number): Promise<void> =>
    cluster.waitFor(`node ${id} ready`, 60_000, async () => {
      return (await fetchPage(id, '/readyz')) !== undefined;
    });

  before(async () => {
    certificates = await Certificates.make();
    adminCertificate = await certificates.user('ann');
    cluster = await LocalCluster.prepare({
      launcher: warmHosts,
      nodes: 3,
      basePort: 0,
      directory: certificates.directory,
      flags: { tls: certificates.anyNode, 'watch-retain': `${prefix}=7d,256`, 'log-kept-mib': '1' },
    });
    const { endpoints, ids } = cluster;
    admin = new QuorateClient({ endpoints, tls: adminCertificate, timeoutMs: 30_000 });
    for (const id of ids) cluster.startNode(id);
    const init = argv`cluster init --shards 1 --replicas 3 --timeout 45000 --tls ${adminCertificate}`;
    await new QuorateCommand(endpoints).expect(init, 0, /'ann' may do everything/);
    ({ token: adminToken } = await addToken(admin, 'ann', 1));
    for (const id of ids) await waitUntilReady(id);
  });

  after(async () => {
    admin.close();
    await cluster.stop();
    certificates.remove();
  });

  it('D572: is copied to a replica that has installed a snapshot', async () => {
    await cluster.terminate(3);
    await admin.put({ key: bytes(`${prefix}password`), value: bytes('secret') });
    const value = randomBytes(256 * KiB);
    for (let n = 0; n < 48; n++) await admin.put({ key: bytes('other'), value });
    cluster.startNode(3);
    await waitUntilReady(3);
    expect(await fetchPage(3, '/metrics')).to.match(
      /^quorate_watch_retained_copied_bytes_total [1-9]/m,
    );
  });

  it('answers KV.ReadHistory only to nodes, and not even to an administrator', async () => {
    await admin.changeCluster({ kind: 'setUser', name: 'eve', roles: [] });
    const { token } = await addToken(admin, 'eve', 1);
    const { ca } = pemOf(adminCertificate);
    const request = { shard: 1, generation: 0, prefix: bytes(prefix), after: 0, through: 1 };
    const callers = [
      ['ok', { tls: certificates.anyNode }],
      ['KV_FORBIDDEN', { tls: adminCertificate }],
      ['KV_FORBIDDEN', { tls: await certificates.user('eve') }],
      ['KV_FORBIDDEN', { tls: { ca }, token }],
      ['KV_UNAUTHENTICATED', { tls: { ca } }],
    ] as const;
    for (const [expected, options] of callers) {
      const connections = new Connections(() => '', options);
      try {
        for (const endpoint of cluster.endpoints) {
          let code = '';
          // A node refuses a new user as unknown until the change of permissions has reached it.
          await cluster.waitFor(`the permissions at ${endpoint}`, 30_000, async () => {
            const terms = { endpoint, deadline: Date.now() + 30_000 };
            code = await callUnary(connections, rpc.readHistory, request, terms).then(
              () => 'ok',
              (error: unknown) => toKvError(error).code,
            );
            return code === expected || code !== 'KV_UNAUTHENTICATED';
          });
          expect(code).to.equal(expected);
        }
      } finally {
        connections.close();
      }
    }
  });
});
