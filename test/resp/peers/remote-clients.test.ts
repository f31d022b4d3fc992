import { expect } from 'chai';
import { createClientIdSource, mayHaveIssued } from '../../../src/resp/clients/client-ids.js';
import { peerTimeoutMs } from '../../../src/resp/peers/peer-calls.js';
import { pageLinesMax } from '../../../src/resp/peers/remote-clients.js';
import { queuedBytesMax } from '../../../src/resp/peers/remote-redirects.js';
import { checkIntervalMs } from '../../../src/resp/peers/subscription-replicator.js';
import { Tracker, type ChangeSink } from '../../../src/resp/tracking/tracker.js';
import { TestControl } from '../../auth/sample-permissions.js';
import { itWithAllCases } from '../../support/cases.js';
import { closedByServer, type RedisClient } from '../../support/redis-client.js';
import { logIn, users } from '../support/admin-port.js';
import { PeerNetwork } from '../support/peer-network.js';

interface NamedClient {
  readonly client: RedisClient;
  readonly id: number;
}

describe('connection ids', () => {
  it('D603: ascend, name their node, and are not reused after a restart', () => {
    let wallMs = Date.UTC(2080, 0, 1);
    const [one, two] = [1, 2].map((node) => createClientIdSource(node, () => wallMs));
    const ids = Array.from({ length: 20 }, () => one?.() ?? 0);
    wallMs -= 1000;
    ids.push(one?.() ?? 0);
    wallMs += 1010;
    ids.push(createClientIdSource(1, () => wallMs)());
    expect(ids).to.deep.equal([...new Set(ids)].sort((a, b) => a - b));
    expect(ids.every((id) => Number.isSafeInteger(id) && mayHaveIssued(1, id))).to.equal(true);
    const other = two?.() ?? 0;
    expect([1, 2].map((node) => mayHaveIssued(node, other))).to.deep.equal([false, true]);
  });
});

describe('CLIENT on the plain port of several nodes', () => {
  let network: PeerNetwork;
  /** Reports changes to the tracker of node 1. */
  let sink: ChangeSink;

  async function connect(node: number, name: string, user = 'operator'): Promise<NamedClient> {
    // Ids follow the order of connecting only if time passes.
    network.clock.stall(10);
    const client = await logIn(network.node(node).redis, user);
    const [id] = await client.askAll(['CLIENT ID', `CLIENT SETNAME ${name}`]);
    return { client, id: Number(id) };
  }

  async function listNames({ client }: NamedClient, filter = ''): Promise<string> {
    const text = String(await client.ask(`CLIENT LIST ${filter}`.trim()));
    return [...text.matchAll(/ name=(\S*)/g)].map(([, name]) => name).join(' ');
  }

  const change = (key: string): void => sink.onChanges([{ key: Buffer.from(key), revision: 1 }]);

  beforeEach(async () => {
    network = new PeerNetwork();
    const accessControl = new TestControl({ rights: users });
    const tracker = new Tracker({
      tableBytesMax: 10_000,
      watchAllKeys: (given) => {
        sink = given;
        network.clock.atEndOfTick(() => given.onEstablished());
        return () => undefined;
      },
    });
    await network.start([1], { accessControl, tracker });
    await network.start([2, 3], { accessControl });
    await network.start([4], { accessControl, peers: undefined });
  });
  afterEach(() => network.close());

  it('lists by very many ids without sending them to the other nodes', async () => {
    const [a, b, c] = [await connect(1, 'a'), await connect(2, 'b'), await connect(3, 'c')];
    await connect(2, 'unlisted');
    const unused = Array.from({ length: 900 }, (_, n) => b.id + 1e9 + n);
    expect(await listNames(a, `ID ${[c.id, ...unused, b.id].join(' ')}`)).to.equal('c b');
    expect(network.largestRequestBytes).to.be.below(1000);
  });

  it('lists the same connections on every node, with all filters', async () => {
    const [a, b, c] = [await connect(3, 'a'), await connect(1, 'b'), await connect(2, 'c')];
    await (await connect(2, 'reader', 'shop')).client.ask('SUBSCRIBE shop');
    for (const each of [a, b, c]) {
      expect(await listNames(each)).to.equal('a b c reader');
      expect(await listNames(each, 'TYPE normal')).to.equal('a b c');
      expect(await listNames(each, 'TYPE pubsub')).to.equal('reader');
      expect(await listNames(each, 'TYPE master')).to.equal('');
      expect(await listNames(each, `ID ${c.id} -2 ${a.id} 9223372036854775807`)).to.equal('c a');
      expect(await listNames(each, 'ID -1')).to.equal('');
    }
  });

  it('covers only its node on a port without peers, as the cluster port is', async () => {
    const [a, b] = [await connect(1, 'a'), await connect(4, 'b')];
    expect([await listNames(a), await listNames(b)]).to.deep.equal(['a b', 'b']);
    expect(await b.client.ask(`CLIENT KILL ID ${a.id}`)).to.equal(0);
  });

  itWithAllCases('lists more connections than fit in one call', async () => {
    for (let n = 0; n <= pageLinesMax; n++) await network.client(2).ask('HELLO 2');
    const text = String(await (await connect(1, 'a')).client.ask('CLIENT LIST'));
    const ids = text.match(/^id=\d+/gm) ?? [];
    expect([ids.length, new Set(ids).size]).to.deep.equal([pageLinesMax + 2, pageLinesMax + 2]);
  });

  it('kills exactly the connections that match, on any node', async () => {
    const killer = await connect(1, 'killer');
    await connect(2, 'bystander');
    const filters: readonly ((victim: NamedClient) => string)[] = [
      ({ id }) => `ID ${id}`,
      ({ client }) => `ADDR 127.0.0.1:${client.socket.localPort ?? 0}`,
      ({ client }) => `LADDR 127.0.0.1:${client.socket.remotePort ?? 0}`,
      () => 'USER shop TYPE normal',
    ];
    for (const toFilter of filters) {
      const victim = await connect(3, 'victim', 'shop');
      expect(await killer.client.ask(`CLIENT KILL ${toFilter(victim)}`)).to.equal(1);
      expect(await victim.client.reply()).to.equal(closedByServer);
    }
    expect(await killer.client.ask('CLIENT KILL MAXAGE 9223372036854775807')).to.equal(0);
    expect(await listNames(killer)).to.equal('killer bystander');
    await network.advance(2000);
    expect(await killer.client.ask('CLIENT KILL MAXAGE 1')).to.equal(1);
  });

  it("D120: hides another user's connections on other nodes too", async () => {
    const [shop, hr] = [await connect(1, 'shop', 'shop'), await connect(2, 'hr', 'hr')];
    await connect(3, 'own', 'shop');
    expect(await listNames(shop)).to.equal('shop own');
    const [killed, redirected, unblocked] = await shop.client.askAll([
      `CLIENT KILL ID ${hr.id}`,
      `CLIENT TRACKING ON REDIRECT ${hr.id}`,
      `CLIENT UNBLOCK ${hr.id}`,
    ]);
    expect(killed).to.equal(0);
    expect(redirected).to.include('does not exist');
    expect(unblocked).to.include('NOPERM');
    expect(await shop.client.ask('CLIENT KILL TYPE normal')).to.equal(1);
    expect(await hr.client.ask('PING')).to.equal('PONG');
  });

  it('unblocks a connection of another node', async () => {
    const [operator, worker] = [await connect(1, 'a'), await connect(2, 'worker', 'shop')];
    for (const [reason, expected] of [
      ['TIMEOUT', null],
      ['ERROR', '-UNBLOCKED client unblocked via CLIENT UNBLOCK'],
    ] as const) {
      const command = `CLIENT UNBLOCK ${worker.id} ${reason}`;
      expect(await operator.client.ask(command)).to.equal(0);
      worker.client.socket.write('PING\r\nBLPOP shop 0\r\n');
      await worker.client.reply();
      expect(await operator.client.ask(command)).to.equal(1);
      expect(await worker.client.reply()).to.equal(expected);
    }
  });

  it('D602: waits only once for a node that hangs, and includes it again when it returns', async () => {
    const [a] = [await connect(1, 'a'), await connect(2, 'b'), await connect(3, 'c')];
    network.pause(3);
    const calls = network.callCount;
    const first = listNames(a);
    await network.waitForCalls(calls + 3);
    await network.advance(peerTimeoutMs);
    // The clock stands still, so the second command would never end if it waited.
    expect([await first, await listNames(a)]).to.deep.equal(['a b', 'a b']);
    await network.resume(3);
    await network.advance(checkIntervalMs);
    expect(await listNames(a)).to.equal('a b c');
  });

  describe('with a redirect to another node', () => {
    let target: NamedClient;
    const track = async (version: number): Promise<RedisClient> => {
      const { client } = await connect(1, 'cache', 'shop');
      await client.askAll([`HELLO ${version}`, `CLIENT TRACKING ON BCAST REDIRECT ${target.id}`]);
      return client;
    };

    beforeEach(async () => {
      target = await connect(2, 'target', 'shop');
      await target.client.ask('SUBSCRIBE shop');
    });

    it('delivers invalidations and flushes', async () => {
      expect(await (await track(2)).ask('CLIENT GETREDIR')).to.equal(target.id);
      change('shop:1');
      sink.onEstablished();
      expect([await target.client.reply(), await target.client.reply()]).to.deep.equal([
        ['message', '__redis__:invalidate', ['shop:1']],
        ['message', '__redis__:invalidate', null],
      ]);
    });

    it('divides a large invalidation, and flushes for a key that is too long', async () => {
      const remote = network.node(1).peers.redirects.createTarget(2, target.id);
      const names = ['a', 'b'].map((letter) => letter.repeat(10_000));
      for (const each of [names, ['c'.repeat(20_000)]])
        remote.send(each, () => expect.fail('lost'));
      for (const keys of [names.slice(0, 1), names.slice(1), null])
        expect(await target.client.reply()).to.deep.equal([
          'message',
          '__redis__:invalidate',
          keys,
        ]);
    });

    for (const [cause, breakRedirect] of Object.entries({
      'the target has closed': () => target.client.askAll(['RESET', 'QUIT']),
      'its node has died': () => network.kill(2),
    }))
      it(`D604: reports the redirect as broken if ${cause}`, async () => {
        const [resp2, resp3] = [await track(2), await track(3)];
        await breakRedirect();
        change('shop:1');
        expect(await resp3.reply()).to.deep.equal(['tracking-redir-broken', target.id]);
        expect(String(await resp3.ask('CLIENT TRACKINGINFO'))).to.include('broken_redirect');
        expect(await resp2.reply()).to.equal(closedByServer);
      });

    it('D604: reports what exceeds the queue as lost at once, and the rest after the timeout', async () => {
      network.pause(2);
      const remote = network.node(1).peers.redirects.createTarget(2, target.id);
      const name = 'k'.repeat(queuedBytesMax / 1024 - 128);
      let lost = 0;
      for (let n = 0; n < 1030; n++) remote.send([name], () => lost++);
      await network.clock.settle();
      expect(lost).to.equal(6);
      await network.advance(peerTimeoutMs);
      expect(lost).to.equal(1030);
    });
  });
});
