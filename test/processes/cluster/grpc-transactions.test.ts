/** Tests KV.Txn and leases over any keys, as users run them. */
import { randomBytes } from 'node:crypto';
import { join } from 'node:path';
import { Client, credentials } from '@grpc/grpc-js';
import { expect } from 'chai';
import {
  ReadLevel,
  type OperationMessage,
  type TxnReply,
  type TxnRequest,
} from '../../../proto/messages.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { connect, SessionToken, type QuorateClient } from '../../../src/client/index.js';
import { decodeToken } from '../../../src/router/messages/session-token.js';
import { slotOf } from '../../../src/slots/slot.js';
import { rpc } from '../../../src/wire/rpc.js';
import { errorOf } from '../../client/support/fake-cluster.js';
import { bytes, leaderOf, startCluster, text, type RunningCluster } from '../support/fixture.js';
import { ended, migrate, ownerOf } from '../support/migrating.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';

/** These tags are in four shards. */
const tags = ['a', 'b', 'c', 'd'];
const spread = (name: string): string[] => tags.map((tag) => `{${tag}}${name}`);
const get = (key: string): OperationMessage => ({ get: { key: bytes(key) } });
const add = (key: string, delta = 1): OperationMessage => ({
  increment: { key: bytes(key), delta },
});
const listValues = ({ results = [] }: TxnReply): (string | undefined)[] =>
  results.map((result) => text(result.get?.kv?.value));

let running: RunningCluster;
let client: QuorateClient;
let kv: ReturnType<typeof connect>;
let quorate: QuorateCommand;

const findShard = (key: string): Promise<number> => ownerOf(client, slotOf(bytes(key)));
const read = async (keys: readonly string[]): Promise<(string | undefined)[]> =>
  listValues(await client.txn({ then: keys.map(get) }));

/** Calls KV.Txn with plain grpc-js, as a generated client does. */
function callTxn(endpoint: string, request: TxnRequest): Promise<TxnReply> {
  const connection = new Client(endpoint, credentials.createInsecure());
  return new Promise<TxnReply>((resolve, reject) => {
    connection.makeUnaryRequest(
      rpc.txn.path,
      (message: TxnRequest) => Buffer.from(rpc.txn.request.encode(message)),
      (message) => rpc.txn.reply.decode(message),
      request,
      (error, reply) => (reply === undefined ? reject(error) : resolve(reply)),
    );
  }).finally(() => connection.close());
}

function testTransactions(): void {
  it('T7: counts a retry of a plain gRPC client once, through every node and after a migration', async () => {
    const keys = spread('once');
    expect(new Set(await Promise.all(keys.map(findShard))).size).to.equal(4);
    const request = {
      session: { clientId: randomBytes(16), sequence: 1, notAfterMs: Date.now() + 59_000 },
      then: keys.map((key) => add(key)),
    };
    const { endpoints } = running.cluster;
    const replies = await Promise.all(endpoints.map((endpoint) => callTxn(endpoint, request)));
    const [slot, source] = [slotOf(bytes('a')), await findShard('a')];
    await ended(
      running,
      await migrate(client, { source, target: await findShard('b'), first: slot, last: slot }),
    );
    for (const endpoint of endpoints) replies.push(await callTxn(endpoint, request));
    for (const { results } of replies) expect(results).to.deep.equal(replies[0]?.results);
    for (const endpoint of endpoints)
      expect(listValues(await callTxn(endpoint, { then: keys.map(get) }))).to.deep.equal([
        '1',
        '1',
        '1',
        '1',
      ]);
  });

  it("redirects a client that asks for it to the leader of the first key's shard", async () => {
    const { cluster } = running;
    const leader = await leaderOf(cluster, await findShard('c'));
    const follower = cluster.node(leader === 1 ? 2 : 1).clientAddress;
    const request = {
      header: { redirect: true },
      then: [add('{c}redirected'), add('{d}redirected')],
    };
    const { code, fields } = await errorOf(client.at(follower, rpc.txn, request, {}));
    expect([code, fields.leaderNode]).to.deep.equal(['KV_NOT_LEADER', leader]);
    expect(await read(['{c}redirected', '{d}redirected'])).to.deep.equal([undefined, undefined]);
  });

  it('keeps the total of concurrent transfers in every read', async () => {
    const accounts = spread('account');
    const work = async (n: number): Promise<void> => {
      for (let step = 1; step <= 10; step++) {
        const [from = '', to = ''] = [accounts[n % 4], accounts[(n + 1 + (step % 3)) % 4]];
        await client.txn({ then: [add(from, -step), add(to, step)] });
        expect((await read(accounts)).reduce((sum, value) => sum + Number(value ?? 0), 0)).to.equal(
          0,
        );
      }
    };
    await Promise.all(Array.from({ length: 12 }, (_, n) => work(n)));
  });

  it('D175: returns a token that covers every written slot and pin, through every node', async () => {
    await quorate.expect(`slot pin {c}pinned --shard ${await findShard('d')} --wait`, 0, /./);
    const keys = ['{c}pinned', ...spread('token')];
    const { endpoints } = running.cluster;
    const { clusterId } = await client.status(endpoints[0] ?? '');
    for (const [n, endpoint] of endpoints.entries()) {
      const request = { header: { returnToken: true }, then: keys.map((key) => add(key)) };
      const { header, results = [] } = await callTxn(endpoint, request);
      const positions = decodeToken(header, clusterId);
      expect(positions.size).to.equal(5);
      for (const [at, tag] of tags.entries())
        expect(positions.get(slotOf(bytes(tag)))?.revision).to.equal(
          results[at + 1]?.increment?.revision,
        );
      const token = new SessionToken();
      token.learn(header);
      for (const key of keys) {
        const found = await client.get({ key: bytes(key), level: ReadLevel.AT_LEAST }, { token });
        expect(text(found.kv?.value)).to.equal(String(n + 1));
      }
    }
    // These keys share a hash slot, but the pin is on another shard.
    for (const pair of [
      ['{c}pinned', '{c}token'],
      ['{c}token', '{c}pinned'],
    ])
      for (const endpoint of endpoints)
        await callTxn(endpoint, { then: pair.map((key) => add(key)) });
    expect(await read(['{c}pinned', '{c}token'])).to.deep.equal(['9', '9']);
  });

  it('omits the values beyond the reply limit, and still writes', async () => {
    const keys = [...spread('large'), ...spread('larger')];
    for (const key of keys) await client.put({ key: bytes(key), value: Buffer.alloc(MiB) });
    for (const [n, endpoint] of running.cluster.endpoints.entries()) {
      const { results = [] } = await callTxn(endpoint, {
        then: [...keys.map(get), add('written')],
      });
      expect(results[0]?.get?.kv?.value).to.have.length(MiB);
      expect(results[7]?.error?.code).to.equal('KV_TOO_LARGE');
      expect(results[8]?.increment?.value).to.equal(n + 1);
    }
  });

  it('D242: answers the retry of a transaction with many results in full, through every node', async () => {
    for (const prefixes of [spread('retried'), ['{a}alone']]) {
      const then = prefixes.flatMap((prefix) =>
        Array.from({ length: 300 }, (_, n) => add(prefix + n, n)),
      );
      const request = {
        session: { clientId: randomBytes(16), sequence: 1, notAfterMs: Date.now() + 59_000 },
        then,
      };
      for (const endpoint of running.cluster.endpoints) {
        const { results = [] } = await callTxn(endpoint, request);
        expect(results.map(({ increment }) => increment?.value)).to.deep.equal(
          then.map((_, n) => n % 300),
        );
      }
    }
  });

  it('writes 10,000 keys at once', async () => {
    const keys = Array.from({ length: 10_000 }, (_, n) => `many/${n}`);
    const { results = [] } = await client.txn({ then: keys.map((key) => add(key)) });
    expect(results.map(({ increment }) => increment?.value)).to.deep.equal(keys.map(() => 1));
    expect(new Set(await read(keys))).to.deep.equal(new Set(['1']));
  });

  it('reports the revision of each key in the builder and on the command line', async () => {
    const { revisions } = await kv.txn().put('x', '1').increment('y').delete('z').commit();
    expect([...revisions.keys()]).to.deep.equal(['x', 'y']);
    const compare = [...revisions].map(([key, revision]) => ({ key, revision }));
    const txn = JSON.stringify({
      compare,
      then: [{ increment: { key: 'y' } }, { get: { key: 'x' } }],
    });
    await quorate.expect(argv`kv txn ${txn}`, 0, /"succeeded":true.*"value":2,"revision":\d/);
    await quorate.expect(argv`kv txn ${txn}`, 1, /"succeeded":false/);
  });

  it('D165: protects any keys with a lock, until it is released', async () => {
    const lock = await kv.lock('spread');
    const commit = async (value: string): Promise<boolean> =>
      (await lock.txn().put('{b}guarded', value).put('{c}guarded', value).commit()).succeeded;
    expect(await commit('held')).to.equal(true);
    await lock.release();
    expect(await commit('released')).to.equal(false);
    expect(await read(['{b}guarded', '{c}guarded'])).to.deep.equal(['held', 'held']);
  });
}

function testLeases(): void {
  it('attaches keys of any slot alone, in a batch or in a Txn, and revokes them together', async () => {
    for (const [n, endpoint] of running.cluster.endpoints.entries()) {
      const { lease } = await client.grant({ key: bytes(`lease${n}`), ttlMs: 600_000 });
      const keys = Array.from({ length: 30 }, (_, at) => `leased${n}/${at}`).sort();
      const [first, ...puts] = keys.map((key) => ({
        put: { key: bytes(key), value: bytes('v'), lease },
      }));
      if (first) await client.at(endpoint, rpc.put, first.put, {});
      await callTxn(endpoint, { then: puts.slice(0, 10) });
      await client.at(
        endpoint,
        rpc.batch,
        { operations: [...puts.slice(10), add(`plain${n}`)] },
        {},
      );
      const shown = await client.at(endpoint, rpc.showLease, { lease }, {});
      expect(shown.keys?.map(text)).to.deep.equal(keys);
      const token = new SessionToken();
      token.learn(
        (await client.at(endpoint, rpc.revoke, { header: { returnToken: true }, lease }, {}))
          .header,
      );
      for (const key of keys)
        expect(
          (await client.get({ key: bytes(key), level: ReadLevel.AT_LEAST }, { token })).found,
        ).to.equal(false);
      const [late] = await client.batch(puts.slice(0, 1));
      expect(late?.error?.code).to.equal('KV_LEASE_GONE');
    }
  });

  it('L1: ends a lease with 100 keys of all shards at one instant, after a pin and a backup', async () => {
    const lease = await kv.lease('service', { ttlMs: 3000 });
    const keys = Array.from({ length: 100 }, (_, n) =>
      n < 2 ? `{service}${n}` : `{instance}${n}`.replace('}', `${n % 50}}`),
    );
    await Promise.all(keys.map((key) => kv.put(key, 'v', { lease: lease.id })));
    await quorate.expect(
      `slot pin {service}0 --shard ${1 + ((await findShard('service')) % 4)} --wait`,
      0,
      /./,
    );
    const backups = join(running.directory, 'backups');
    await quorate.expect(argv`backup create ${backups}`, 0, /is complete/);
    const { err } = await quorate.expect(argv`backup cat ${backups} --prefix {instance7}`, 0, /^/);
    expect(err).to.contain('attached to leases: 2');
    lease.abandon();
    await running.cluster.waitFor('the end of the lease', 30_000, async () => {
      const count = (await read(keys)).filter((value) => value !== undefined).length;
      expect(count).to.be.oneOf([0, 100]);
      return count === 0;
    });
  });
}

describe('gRPC over any keys', function () {
  this.timeout(120_000);

  before(async () => {
    running = await startCluster({ nodes: 3, shards: 4 });
    ({ client } = running);
    kv = connect({ endpoints: running.cluster.endpoints });
    quorate = new QuorateCommand(running.cluster.endpoints);
  });

  after(async () => {
    kv.close();
    await running.stop();
  });

  describe('leases', testLeases);
  describe('KV.Txn', testTransactions);
});
