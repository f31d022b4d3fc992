import { expect } from 'chai';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import { addToken } from '../../../src/cli/security/auth-steps.js';
import { loadDump } from '../../../src/cli/kv/load-dump.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { enableAccessControl, createCertificates } from '../../../src/cli/local/secure.js';
import { QuorateClient } from '../../../src/client/index.js';
import { rpc } from '../../../src/wire/rpc.js';
import { errorOf } from '../../client/support/fake-cluster.js';
import { bytes } from '../support/fixture.js';
import { warmHosts } from '../support/node-hosts.js';

describe('a user with only write permission', function () {
  this.timeout(120_000);
  const [key, value] = [bytes('in/1'), bytes('secret')];
  let directory: string;
  let cluster: LocalCluster;
  let connect: () => QuorateClient;
  let writer: QuorateClient;

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-writer-'));
    const certificates = await createCertificates(directory);
    const flags = { tls: certificates.node };
    cluster = await LocalCluster.start({
      launcher: warmHosts,
      nodes: 2,
      basePort: 0,
      directory,
      flags,
    });
    const options = { endpoints: cluster.endpoints, tls: certificates.user, timeoutMs: 20_000 };
    const admin = new QuorateClient(options);
    const write = [Buffer.from('in/').toString('base64')];
    const role = { name: 'writer', read: [], write, backup: false, operate: false };
    await enableAccessControl(cluster, certificates);
    await admin.put({ key, value });
    await admin.changeCluster({ kind: 'setRole', ...role });
    await admin.changeCluster({ kind: 'setUser', name: 'writer', roles: ['writer'] });
    const { token } = await addToken(admin, 'writer', 1);
    admin.close();
    connect = () => new QuorateClient({ ...options, token });
    const probe = connect();
    for (const endpoint of cluster.endpoints)
      await cluster.waitFor('the permissions of the user', 20_000, () =>
        probe.at(endpoint, rpc.get, { key }, {}).then(
          () => false,
          (error: unknown) => String(error).includes("may not read 'in/1'"),
        ),
      );
    probe.close();
  });

  beforeEach(() => {
    writer = connect();
  });

  afterEach(() => {
    writer.close();
  });

  after(async () => {
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  });

  it("D63: can ask any node for the shard's clock with a get, whose reply reveals neither the key's value nor its existence", async () => {
    const request = { key, withoutValue: true, header: { wantLogTime: true } };
    for (const endpoint of cluster.endpoints) {
      const { header, found, kv } = await writer.at(endpoint, rpc.get, request, {});
      expect([found, kv, Boolean(header?.logTimeMs)]).to.deep.equal([false, null, true]);
    }
  });

  it('can put and delete a permitted key, even if a concurrent put to a forbidden key is denied', async () => {
    const [refused, { applied }] = await Promise.all([
      errorOf(writer.put({ key: bytes('out'), value })),
      writer.put({ key: bytes('in/2'), value }),
    ]);
    expect(refused.message).to.include("may not write 'out'");
    expect(applied).to.equal(true);
    expect((await writer.delete({ key: bytes('in/2') })).applied).to.equal(true);
  });

  it('loads keys with and without a TTL, but only with --replace, which the refusal names', async () => {
    for (const expiry of [{}, { expires_at_ms: Date.now() + 3_600_000 }]) {
      const line = bytes(JSON.stringify({ key: 'in/3', value: '', ...expiry }));
      const load = (replaces: boolean): Promise<unknown> =>
        loadDump(writer, Readable.from([line]), { replaces });
      expect(await load(false).catch(String)).to.include('add --replace');
      expect(await load(true)).to.include({ records: 1 });
    }
  });
});
