import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Client, credentials } from '@grpc/grpc-js';
import { expect } from 'chai';
import { defaultNodeName } from '../../../src/auth/identity.js';
import { createCertificates, enableAccessControl } from '../../../src/cli/local/secure.js';
import { addToken } from '../../../src/cli/security/auth-steps.js';
import { QuorateClient } from '../../../src/client/index.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { bytes } from '../support/fixture.js';
import { GrpcWatch } from './grpc-watch.js';
import { warmHosts } from '../support/node-hosts.js';

describe('KV.Watch with access control, on grpc-js', function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let admin: QuorateClient;
  let connection: Client;
  let accessToken: string;

  const allow = (...prefixes: readonly string[]): Promise<unknown> => {
    const read = prefixes.map((prefix) => Buffer.from(prefix).toString('base64'));
    const role = { name: 'reader', read, write: [], backup: false, operate: false };
    return admin.changeCluster({ kind: 'setRole', ...role });
  };
  const open = (key: string): GrpcWatch =>
    new GrpcWatch(connection, { key, prefix: true, accessToken });

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-watch-'));
    const certificates = await createCertificates(directory);
    const flags = { tls: certificates.node, http2: 'node' };
    cluster = await LocalCluster.start({
      launcher: warmHosts,
      nodes: 1,
      basePort: 0,
      directory,
      flags,
    });
    admin = new QuorateClient({ endpoints: cluster.endpoints, tls: certificates.user });
    await enableAccessControl(cluster, certificates);
    await allow('a/', 'b/');
    await admin.changeCluster({ kind: 'setUser', name: 'reader', roles: ['reader'] });
    accessToken = (await addToken(admin, 'reader', 1)).token;
    const ca = credentials.createSsl(readFileSync(join(certificates.user, 'ca.crt')));
    const options = { 'grpc.ssl_target_name_override': defaultNodeName };
    connection = new Client(cluster.endpoints[0] ?? '', ca, options);
  });

  after(async () => {
    connection.close();
    admin.close();
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  });

  it('needs a login, and read permission for the whole prefix', async () => {
    expect(await new GrpcWatch(connection, { key: 'a/1' }).failure()).to.match(/^UNAUTHENTICATED/);
    expect(await open('a').failure()).to.match(/^PERMISSION_DENIED: .* may not read 'a'/);
  });

  it('D150: ends when its permission is revoked or its user is removed', async () => {
    const [kept, revoked] = [await open('a/').established(), await open('b/').established()];
    await allow('a/');
    for (const key of ['b/1', 'a/1']) await admin.put({ key: bytes(key), value: bytes('x') });
    expect(await revoked.failure()).to.match(/^PERMISSION_DENIED/);
    expect(revoked.events).to.deep.equal([]);
    await kept.received('put a/1 x');
    await admin.changeCluster({ kind: 'removeUser', name: 'reader' });
    expect(await kept.failure()).to.match(/^UNAUTHENTICATED/);
  });
});
