import { expect } from 'chai';
import { QuorateClient } from '../../../src/client/index.js';
import { addToken } from '../../../src/cli/security/auth-steps.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { Connections } from '../../../src/client/connections.js';
import { callUnary } from '../../../src/client/unary-call.js';
import { rpc } from '../../../src/wire/rpc.js';
import { toKvError } from '../../../src/wire/status.js';
import { Certificates } from '../../auth/certificates.js';
import { RedisClient } from '../../support/redis-client.js';
import { bytes, text, withCluster } from '../support/fixture.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { warmHosts } from '../support/node-hosts.js';

const codeOf = (work: Promise<unknown>): Promise<string> =>
  work.then(
    () => 'ok',
    (error: unknown) => toKvError(error).code,
  );

async function keysOf(client: QuorateClient, prefix: string): Promise<number> {
  let keys = 0;
  for await (const { kvs = [] } of client.scan({ prefix: bytes(prefix) })) keys += kvs.length;
  return keys;
}

/** A client that sends all its writes through one node, whichever node leads. */
class NodeClient {
  private readonly connections: Connections;
  private readonly endpoint: string;

  constructor(endpoint: string, token: string) {
    this.endpoint = endpoint;
    this.connections = new Connections(() => '', { token });
  }

  /** Writes keys in all shards, and returns the outcomes. */
  putAll(): Promise<readonly string[]> {
    const { endpoint, connections } = this;
    const terms = { endpoint, deadline: Date.now() + 10_000 };
    const keys = Array.from({ length: 12 }, (_, n) => bytes(`key-${n}`));
    return Promise.all(
      keys.map((key) => codeOf(callUnary(connections, rpc.put, { key, value: key }, terms))),
    );
  }

  close(): void {
    this.connections.close();
  }
}

describe('a cluster with access control', function () {
  this.timeout(60_000);

  it('grants users what their roles allow until their token is revoked, also after a restart', () =>
    withCluster({ nodes: 1, shards: 2, redis: true }, async ({ cluster, client }) => {
      for (const [name, prefixes, operate] of [
        ['shop', [Buffer.from('shop/').toString('base64')], false],
        ['chief', [], true],
      ] as const) {
        const role = { name, read: prefixes, write: prefixes, backup: false, operate };
        await client.changeCluster({ kind: 'setRole', ...role });
        await client.changeCluster({ kind: 'setUser', name: `of-${name}`, roles: [name] });
      }
      const [{ token: annToken, id }, { token: bossToken }] = [
        await addToken(client, 'of-shop', 1),
        await addToken(client, 'of-chief', 1),
      ];
      await client.changeCluster({ kind: 'enableRights', enabled: true });

      const { endpoints } = cluster;
      expect(await codeOf(client.get({ key: bytes('x') }))).to.equal('KV_UNAUTHENTICATED');
      expect(cluster.logTail(1, 100)).to.include(
        'this node has no TLS: tokens are sent in plaintext',
      );
      const metrics = `http://${cluster.node(1).httpAddress}/metrics`;
      expect(await (await fetch(metrics)).text()).to.match(/send a token/);
      const headers = { authorization: `Bearer ${annToken}` };
      const statuses = [(await fetch(metrics)).status, (await fetch(metrics, { headers })).status];
      expect(statuses).to.deep.equal([401, 200]);
      const ann = new QuorateClient({ endpoints, token: annToken, timeoutMs: 5000 });
      const boss = new QuorateClient({ endpoints, token: bossToken, timeoutMs: 5000 });
      const [redis] = cluster.nodes.map(
        ({ redisPlainAddress = '' }) =>
          new RedisClient(Number(redisPlainAddress.split(':').at(-1))),
      );
      if (redis === undefined) throw new Error('there is no node');
      try {
        const put = (key: string): Promise<string> =>
          codeOf(ann.put({ key: bytes(key), value: bytes('1') }));
        // These writes are sent as one batch, but each is authorized separately.
        expect(await Promise.all(['shop/1', 'x', 'shop/2'].map(put))).to.deep.equal([
          'ok',
          'KV_FORBIDDEN',
          'ok',
        ]);
        expect(text((await ann.get({ key: bytes('shop/1') })).kv?.value)).to.equal('1');
        const key = bytes('x');
        const refused = await Promise.all(
          [
            ann.increment({ key, delta: 1 }),
            ann.delete({ key }),
            ann.txn({ compare: [{ key, exists: true }], then: [] }),
            ann.txn({ then: [{ delete: { key: bytes('shop/1') } }, { get: { key } }] }),
            keysOf(ann, ''),
            keysOf(ann, 'sho'),
            ann.command(key, ['HGETALL', key]),
            ann.command(key, ['PUBLISH', key, 'x']),
          ].map(codeOf),
        );
        expect(new Set(refused)).to.deep.equal(new Set(['KV_FORBIDDEN']));
        const both = ['shop/1', 'shop/2'].map((name) => ({
          increment: { key: bytes(name), delta: 0 },
        }));
        expect((await ann.txn({ then: both })).succeeded).to.equal(true);
        expect(await keysOf(ann, 'shop/')).to.equal(2);
        expect(await codeOf(ann.changeCluster({ kind: 'drain', node: 1 }))).to.equal(
          'KV_FORBIDDEN',
        );
        expect(await codeOf(boss.get({ key: bytes('shop/1') }))).to.equal('KV_FORBIDDEN');
        expect(
          await redis.askAll(['GET shop/1', `AUTH of-shop ${annToken}`, 'GET shop/1']),
        ).to.deep.equal(['-NOAUTH Authentication required.', 'OK', '1']);

        await cluster.kill(1);
        cluster.startNode(1);
        await cluster.waitFor('the rights after a restart', 10_000, async () => {
          const code = await put('x');
          expect(code).not.to.equal('ok');
          return code === 'KV_FORBIDDEN';
        });
        expect(await put('shop/1')).to.equal('ok');

        // Without TLS, the node cannot authenticate to itself when it looks for the leader at its
        // own port, so the request may need retries.
        await cluster.waitFor('the end of the token', 10_000, async () => {
          return (await codeOf(boss.changeCluster({ kind: 'removeToken', id }))) === 'ok';
        });
        expect(await put('shop/1')).to.equal('KV_UNAUTHENTICATED');
      } finally {
        for (const each of [ann, boss, redis]) each.close();
      }
    }));

  it('has permissions enabled from bootstrap if all nodes use TLS', async () => {
    const certificates = await Certificates.make();
    const [ann, eve] = [await certificates.user('ann'), await certificates.user('eve')];
    const cluster = await LocalCluster.prepare({
      launcher: warmHosts,
      nodes: 1,
      basePort: 0,
      directory: certificates.directory,
      flags: { tls: certificates.anyNode },
    });
    cluster.startNode(1);
    const quorate = new QuorateCommand(cluster.endpoints);
    const init = argv`cluster init --shards 1 --replicas 1 --timeout 40000 --tls ${ann}`;
    try {
      const token = /'ann' may do everything.*\n(qt-\w{12}-\w{64})\n$/;
      const [, first = ''] = token.exec((await quorate.expect(init, 0, token)).out) ?? [];
      // A token is shown only once.
      expect((await quorate.expect(init, 0, /map version/)).out).not.to.match(/qt-/);
      const byAnn = (line: string, code: number, shown: RegExp): Promise<unknown> =>
        quorate.expect(['auth', ...line.split(' '), '--tls', ann], code, shown);
      await byAnn('role set shop --read shop/ --write shop/cart/', 0, /^ok, map version/);
      await byAnn('user add eve --role none', 1, /there is no role 'none'/);
      await byAnn('user add eve --role shop', 0, /^ok/);
      await byAnn('user add eve --role shop', 0, /map version/);
      await byAnn('user add ann --role shop', 2, /exists with other roles \(admin\).*--replace/);
      await byAnn('user add eve --role admin --replace', 0, /^ok/);
      await byAnn('user add eve --role shop --replace', 0, /^ok/);
      await byAnn('token add eve --days 9', 0, /^qt-\w{12}-\w{64}\n$/);
      await byAnn('test eve read shop/1', 0, /^user 'eve' may read shop\/1\n/);
      await byAnn('test eve write shop/1', 3, /may not write 'shop\/1'/);
      await byAnn('list', 0, /permissions are on[^]*shop +shop\/ +shop\/cart\/[^]*eve +shop/);
      await quorate.expect(argv`kv get shop/1 --tls ${eve}`, 1, /no such key/);
      // The token takes precedence over the certificate.
      await quorate.expect(argv`kv put x 1 --tls ${eve} --auth-token ${first}`, 0, /./);
      await quorate.expect(argv`kv get x --tls ${eve}`, 1, /may not read 'x'.*KV_FORBIDDEN/);
    } finally {
      await cluster.stop();
      certificates.remove();
    }
  });

  it('authenticates nodes by their certificates, so that every node can serve every user', async () => {
    const certificates = await Certificates.make();
    // The test's clients do not use TLS.
    const flags = { tls: certificates.anyNode, 'tls-mode': 'prefer' };
    await withCluster({ nodes: 3, shards: 4, redis: true, flags }, async ({ cluster, client }) => {
      const quorate = new QuorateCommand(cluster.endpoints);
      await quorate.expect('auth enable', 3, /no user could change the cluster/);
      const role = { name: 'all', read: [''], write: [''], backup: false, operate: true };
      await client.changeCluster({ kind: 'setRole', ...role });
      await client.changeCluster({ kind: 'setUser', name: 'ann', roles: ['all'] });
      const [first, second] = [await addToken(client, 'ann', 1), await addToken(client, 'ann', 1)];
      await quorate.expect('auth enable', 3, /without TLS are open at node 1, 2, 3: start each/);
      // Enable permissions directly, which skips that check of the CLI.
      await client.changeCluster({ kind: 'enableRights', enabled: true });
      // The new node hosts neither shards nor the metadata group, so it must fetch the permissions
      // from other nodes.
      await cluster.addNode();
      const clients = cluster.endpoints.map((each) => new NodeClient(each, first.token));
      const strangers = cluster.endpoints.map((each) => new NodeClient(each, 'wrong'));
      const statuses = async (): Promise<readonly string[]> =>
        [...new Set((await Promise.all(clients.map((each) => each.putAll()))).flat())].toSorted();
      try {
        await cluster.waitFor('rights on each node', 20_000, async () => {
          const codes = await Promise.all(strangers.map((each) => each.putAll()));
          return codes.flat().every((code) => code === 'KV_UNAUTHENTICATED');
        });
        expect(await statuses()).to.deep.equal(['ok']);
        const operator = new QuorateClient({ endpoints: cluster.endpoints, token: second.token });
        await operator.changeCluster({ kind: 'removeToken', id: first.id });
        await cluster.waitFor('the end of the token on each node', 2000, async () => {
          return (await statuses()).join() === 'KV_UNAUTHENTICATED';
        });
        operator.close();
      } finally {
        for (const each of [...clients, ...strangers]) each.close();
      }
    });
    certificates.remove();
  });
});
