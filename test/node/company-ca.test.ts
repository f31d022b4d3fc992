import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Credentials } from '../../src/auth/credentials.js';
import { loadConfig } from '../../src/config/config.js';
import { NodeTls } from '../../src/node/node-tls.js';
import { silentLog } from '../../src/observe/log.js';
import { sign, writeCredentials, type Signed } from '../auth/company-ca.js';
import { ManualClock } from '../support/manual-clock.js';

const twoNodes = '1=a:1/a:2,2=b:1/b:2';

describe('a node with a certificate from a corporate CA', () => {
  let directory: string;
  let root: Signed;
  let middle: Signed;
  let otherRoot: Signed;

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-company-ca-'));
    root = await sign('root', { days: 999 });
    middle = await sign('middle', { by: root, days: 500 });
    otherRoot = await sign('other', { days: 1 });
  });
  after(() => {
    rmSync(directory, { recursive: true });
  });

  async function install(
    by: Signed,
    trusted: readonly Signed[],
    usages: readonly ('serverAuth' | 'clientAuth')[] = ['serverAuth', 'clientAuth'],
  ): Promise<void> {
    const leaf = await sign('node.quorate', { by, days: 300, usages });
    writeCredentials(directory, [leaf, by], trusted);
  }

  async function start(initialCluster = twoNodes): Promise<NodeTls> {
    const flags = { clusterId: 'c', nodeId: 1, dataDirectory: 'd', initialCluster, tls: directory };
    const config = loadConfig({ flags, environment: {}, file: undefined });
    const clock = new ManualClock();
    clock.wallOffsetMs = Date.now();
    const tls = new NodeTls({ config, clock, log: silentLog });
    await tls.verify();
    return tls;
  }

  const openCredentials = (): Credentials => new Credentials(directory, Date.now, 'node.quorate');

  it('reads PEM certificates with no line break between them, and ignores the expiry of a CA outside its chain', async () => {
    await install(middle, [otherRoot, root]);
    const tls = await start();
    assert.deepEqual([tls.status().warnings, Math.round(tls.daysLeft)], [[], 300]);
  });

  it('warns before an intermediate or the root CA expires', async () => {
    await install(await sign('brief', { by: root, days: 5.5 }), [root]);
    assert.match((await start()).status().warnings.join(), /CA 'CN=brief' .* expires in 5 days/);
    await install(await sign('long', { by: otherRoot, days: 400 }), [otherRoot]);
    assert.equal(Math.round((await start()).daysLeft), 1);
  });

  const mistakes: readonly (readonly [string, () => Promise<void>, RegExp])[] = [
    ['lacks clientAuth', () => install(middle, [root], ['serverAuth']), /usage for clientAuth/],
    ['lacks serverAuth', () => install(middle, [root], ['clientAuth']), /usage for serverAuth/],
    ['has another root', () => install(middle, [otherRoot]), /does not lead to a root CA/],
    ['has only its intermediate in ca.crt', () => install(middle, [middle]), /add the root/],
    [
      'has an expired intermediate',
      async () => install(await sign('old', { by: root, days: -1 }), [root]),
      /has expired/,
    ],
    [
      "is signed with another key in the root's name",
      async () =>
        install(await sign('forged', { by: await sign('root', { days: 9 }), days: 9 }), [root]),
      /would be refused by other nodes/,
    ],
  ];
  for (const [what, make, message] of mistakes)
    it(`neither starts with nor reloads a certificate that ${what}`, async () => {
      await install(middle, [root]);
      const credentials = openCredentials();
      const { context } = credentials;
      await make();
      await assert.rejects(start(), { name: 'CertificateError', message });
      await assert.rejects(credentials.reload(), message);
      assert.equal(credentials.context, context);
    });

  it('accepts a server-only certificate at startup and reload only if the node has no peers, and warns', async () => {
    await install(middle, [root], ['serverAuth']);
    const tls = await start('1=a:1/a:2');
    assert.match(tls.status().warnings.join(), /^no other node can work with .*clientAuth/);
    const credentials = openCredentials();
    await credentials.verify();
    await install(middle, [root], ['serverAuth']);
    assert.equal(await credentials.reload(), true);
    await install(middle, [root]);
    assert.equal(await credentials.reload(), true);
    assert.equal(credentials.problem, undefined);
  });
});
