import { readFileSync, rmSync } from 'node:fs';
import { expect } from 'chai';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { parsePort } from '../../../src/testing/ports.js';
import { RedisClient } from '../../support/redis-client.js';
import { bytes, startCluster, text, withCluster, type RunningCluster } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';

const waitMs = 60_000;
const keys = Array.from({ length: 40 }, (_, n) => `key-${n}`);

/** Kills a server, deletes its data directory, and starts it with `--join` at the same addresses. */
async function wipe(cluster: LocalCluster, server: number): Promise<void> {
  await cluster.kill(server);
  const node = cluster.node(server);
  rmSync(node.directory, { recursive: true });
  cluster.nodes[server - 1] = { ...node, joins: true };
  cluster.startNode(server, { join: cluster.endpoints.join(',') });
}

/** Waits until the metadata group has exactly these voters, and each shard three of them. */
function waitForVoters(cluster: LocalCluster, nodes: readonly number[]): Promise<void> {
  return cluster.waitFor(`the voters are on nodes ${nodes.join(', ')}`, waitMs, async () => {
    const led = (await cluster.statuses())
      .flatMap(({ groups }) => groups)
      .filter(({ role, membershipCommitted }) => role === 'leader' && membershipCommitted);
    const whole = led.filter(
      ({ kind, voters, voterReplicas }) =>
        voterReplicas.length === (kind === 'metadata' ? nodes.length : 3) &&
        voterReplicas.length === voters.length &&
        voters.every((node) => nodes.includes(node)),
    );
    return new Set(whole.map(({ groupId }) => groupId)).size === 3;
  });
}

function waitForLog(cluster: LocalCluster, server: number, pattern: RegExp): Promise<void> {
  return cluster.waitFor(`server ${server} logs ${pattern.source}`, waitMs, () =>
    Promise.resolve(pattern.test(readFileSync(cluster.node(server).logFile, 'utf8'))),
  );
}

function waitForRemoval(cluster: LocalCluster, server: number): Promise<void> {
  return cluster.waitFor(`server ${server} reports its removal`, waitMs, async () => {
    const url = `http://${cluster.node(server).httpAddress}/readyz`;
    const reply = await fetch(url).catch(() => undefined);
    return (
      reply?.status === 503 && /was removed.*delete its data directory/.test(await reply.text())
    );
  });
}

// Each test continues with the cluster that the previous one left. A server keeps its number when it
// joins under a new node id.
describe('a cluster whose nodes lose their disks, leave and join', function () {
  this.timeout(180_000);
  let running: RunningCluster;
  let quorate: QuorateCommand;

  before(async () => {
    running = await startCluster({ shards: 2, redis: true });
    const { client, cluster } = running;
    quorate = new QuorateCommand(cluster.endpoints);
    const settings = { suspectAfterMs: 500, downAfterMs: 1000 };
    for (const [name, value] of Object.entries(settings))
      await client.changeCluster({ kind: 'setSetting', name, value });
    for (const key of keys) await client.put({ key: bytes(key), value: bytes(key) });
  });
  after(() => running.stop());

  async function expectAllKeys(): Promise<void> {
    for (const key of keys)
      expect(text((await running.client.get({ key: bytes(key) })).kv?.value)).to.equal(key);
  }

  it('D99: replaces one of three nodes without a command, also if it is wiped again midway', async () => {
    const { cluster, client } = running;
    await client.changeCluster({ kind: 'setLabels', node: 3, labels: { host: 'c' } });
    await wipe(cluster, 3);
    await cluster.waitFor('node 4 has a replica', waitMs, async () => {
      return ((await cluster.status(3))?.groups.length ?? 0) > 0;
    });
    await wipe(cluster, 3);
    await waitForVoters(cluster, [1, 2, 5]);
    const { nodes } = await client.topology();
    expect(nodes.map(({ state }) => state).join()).to.equal('up,up,removed,removed,up');
    expect(nodes.at(-1)?.labels).to.deep.equal(['host=c']);
    await expectAllKeys();
  });

  const open = (server: number): RedisClient =>
    new RedisClient(Number(running.cluster.node(server).redisPlainAddress?.split(':')[1]));

  it('D795: delivers a message once to the node that has the address of two removed ones', async () => {
    const [publisher, subscriber] = [open(1), open(3)];
    try {
      await subscriber.ask('SUBSCRIBE news');
      for (const word of ['first', 'second']) await publisher.ask(`PUBLISH news ${word}`);
      const messages = [await subscriber.reply(), await subscriber.reply()];
      expect(messages.map(String)).to.deep.equal(['message,news,first', 'message,news,second']);
    } finally {
      for (const each of [publisher, subscriber]) each.close();
    }
  });

  it('D100: replaces no node while a quorum needs it, and continues when the quorum is back', async () => {
    const { cluster } = running;
    await cluster.kill(1);
    await wipe(cluster, 2);
    await waitForLog(cluster, 2, /waiting to replace node 2 .* no quorum .*`quorate recover`/);
    cluster.startNode(1, { 'initial-cluster': initialCluster(cluster) });
    await waitForVoters(cluster, [1, 5, 6]);
    await expectAllKeys();
  });

  it('D102: refuses to decommission a node whose replicas have nowhere to go', async () => {
    await quorate.expect('node decommission 6', 3, /needs 3 hosts .* 2 would remain: add a node/);
    await quorate.expect('node decommission 1 9', 1, /has no node 9/);
    const { nodes } = await running.client.topology();
    expect(nodes.map(({ state }) => state)).to.not.include('draining');
  });

  it('shrinks from five nodes to three with `node decommission`, which can be interrupted and repeated', async () => {
    const { cluster } = running;
    for (let n = 0; n < 2; n++) await cluster.addNode({ join: cluster.endpoints.join(',') });
    await waitForVoters(cluster, [1, 5, 6, 7, 8]);
    const args = ['node', 'decommission', '1', cluster.node(2).clientAddress];
    await quorate.run(args, '', (out, child) => out !== '' && child.kill('SIGKILL'));
    await quorate.expect(args, 0, /node 6: removed/);
    await waitForVoters(cluster, [5, 7, 8]);
    expect(await quorate.json(args)).to.deep.equal({ removed: [1, 6] });
    await expectAllKeys();
  });

  it('fails /readyz on a removed node and logs the remedy, also after a restart', async () => {
    const { cluster } = running;
    await waitForRemoval(cluster, 2);
    await cluster.terminate(2);
    cluster.startNode(2, { join: cluster.endpoints.join(',') });
    await waitForLog(cluster, 2, /node 6 was removed[^]*node 6 was removed[^]*UNKNOWN_NODE/);
    await waitForRemoval(cluster, 2);
  });

  it('D101: grows to five nodes again, and keeps three metadata voters when two nodes vanish', async () => {
    const { cluster, client } = running;
    await wipe(cluster, 1);
    await wipe(cluster, 2);
    await waitForVoters(cluster, [5, 7, 8, 9, 10]);
    await Promise.all([cluster.kill(1), cluster.kill(2)]);
    await waitForVoters(cluster, [5, 7, 8]);
    await cluster.kill(3);
    await client.changeCluster({ kind: 'setWeight', node: 7, weight: 50 });
    await expectAllKeys();
  });
});

/** The option with which node 1 was first started, before the other servers joined anew. */
function initialCluster({ nodes }: LocalCluster): string {
  return nodes.map((each) => `${each.node}=${each.peerAddress}/${each.clientAddress}`).join(',');
}

// This needs a cluster of its own: 10 s after a lost node is removed, all subscribers are disconnected.
describe('a cluster that decommissions a running node', function () {
  this.timeout(180_000);

  it('keeps the subscribers of the other nodes connected', () =>
    withCluster({ nodes: 4, shards: 1, redis: true }, async ({ cluster }) => {
      const subscriber = new RedisClient(parsePort(cluster.node(3).redisPlainAddress ?? ''));
      try {
        await subscriber.ask('SUBSCRIBE news');
        await new QuorateCommand(cluster.endpoints).expect('node decommission 1', 0, /removed/);
        await waitForRemoval(cluster, 1);
        expect(String(await subscriber.ask('PING'))).to.equal('pong,');
      } finally {
        subscriber.close();
      }
    }));
});
