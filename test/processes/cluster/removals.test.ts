import { expect } from 'chai';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { findAnsweringMembers } from '../../../src/cli/cluster/cluster-overview.js';
import { QuorateClient } from '../../../src/client/index.js';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { itAtFullSize } from '../../support/cases.js';
import { bytes, text, withCluster } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';
import { RunningCommand } from '../support/running-command.js';

const keys = Array.from({ length: 20 }, (_, n) => `key:${n}`);

async function writeKeys(client: QuorateClient): Promise<void> {
  for (const key of keys) await client.put({ key: bytes(key), value: bytes(key) });
}

async function expectKeys(address: string): Promise<void> {
  const client = new QuorateClient({ endpoints: [address] });
  try {
    for (const key of keys)
      expect(text((await client.get({ key: bytes(key) })).kv?.value)).to.equal(key);
  } finally {
    client.close();
  }
}

/** Adds a node, and returns its address once it serves. */
async function addNode(cluster: LocalCluster, client: QuorateClient): Promise<string> {
  const { clientAddress } = await cluster.addNode();
  await cluster.waitFor('the new node serves', 60_000, () =>
    client.status(clientAddress).then(
      ({ mapVersion = 0, peers }) => mapVersion > 0 && peers.every(({ connected }) => connected),
      () => false,
    ),
  );
  return clientAddress;
}

describe('the removal of a node', function () {
  this.timeout(240_000);

  it('D830, D832, D833: waits while a shard that was moved by hand still needs it', () =>
    withCluster({ nodes: 3, shards: 1, replicas: 1 }, async ({ cluster, client }) => {
      await writeKeys(client);
      const quorate = new QuorateCommand(cluster.endpoints);
      const [first = 0] = (await client.topology()).shards[0]?.nodes ?? [];
      const target = (first % 3) + 1;
      const address = await addNode(cluster, client);
      await quorate.expect('shard add-replica 1 --node 4', 0, /ok, map version/);
      await quorate.expect(`shard remove-replica 1 --node ${first}`, 0, /ok, map version/);

      // The target stays `up` in the topology, and so gets a replica that it cannot copy.
      for (const name of ['downAfterMs', 'suspectAfterMs'])
        await client.changeCluster({ kind: 'setSetting', name, value: 600_000 });
      await cluster.waitFor('node 4 is the only voter', 60_000, async () => {
        const { groups } = await client.status(address);
        return groups.some(
          ({ role, voterReplicas }) => role === 'leader' && voterReplicas.length === 1,
        );
      });
      await cluster.kill(target);
      await quorate.expect(`shard add-replica 1 --node ${target}`, 0, /ok, map version/);
      await quorate.expect('node remove 4 --force', 1, /only complete copy of shard 1/);

      await quorate.expect(`shard add-replica 1 --node ${first}`, 0, /ok, map version/);
      await quorate.expect('shard remove-replica 1 --node 4', 0, /ok, map version/);
      const decommission = quorate.run(['node', 'decommission', '4']);
      const reason = `it votes until the copy to node ${target}, which does not answer, is complete`;
      await cluster.waitFor('the drain says what it waits for', 60_000, async () => {
        const { operations } = await client.topology();
        return operations.some(({ progress }) => progress.includes(reason));
      });
      await quorate.expect('shard show 1', 3, /node 4 is leaving but still votes/);
      cluster.startNode(target);
      const { code, out } = await decommission;
      expect(out).to.contain('node 4: removed: stop it and delete its data directory');
      expect(code).to.equal(0);
      await cluster.kill(4);
      await expectKeys(cluster.endpoints[target - 1] ?? '');
    }));

  itAtFullSize('moves a cluster of one node to another machine', () =>
    withCluster({ nodes: 1, shards: 1 }, async ({ cluster, client }) => {
      await writeKeys(client);
      const address = await addNode(cluster, client);
      await new QuorateCommand([address]).expect('node decommission 1', 0, /node 1: removed/);
      await cluster.kill(1);
      await expectKeys(address);
      await new QuorateCommand([address]).expect('shard create --replicas 1', 0, /ok, map version/);
    }),
  );

  it('does not end the backups of a command that was given only its address', () =>
    withCluster({ nodes: 1, shards: 1 }, async ({ cluster, client }) => {
      await writeKeys(client);
      const oldEndpoints = [cluster.node(1).clientAddress];
      const address = await addNode(cluster, client);
      const location = mkdtempSync(join(tmpdir(), 'quorate-moved-'));
      const args = [
        'backup',
        'run',
        location,
        '--every',
        '2s',
        '--point-every',
        '1s',
        '--timeout',
        '3s',
      ];
      const runner = new RunningCommand(args, oldEndpoints);
      try {
        await runner.waitForOutput(/is complete: 20 keys/);
        await new QuorateCommand([address]).expect('node decommission 1', 0, /node 1: removed/);
        await cluster.kill(1);
        await new QuorateCommand([address]).expect('put after move', 0, /ok/i);
        await runner.waitForOutput(/is complete: 21 keys/);
        await runner.waitForOutput(new RegExp(`but at ${address}: if it has moved`));
      } finally {
        await runner.stop();
        rmSync(location, { recursive: true });
      }

      // Another cluster that has taken a member's address must never be backed up in its place.
      const topology = await client.topology();
      expect(await findAnsweringMembers(client, topology)).to.deep.equal([address]);
      topology.identity = `${topology.clusterId}/000000000000`;
      expect(await findAnsweringMembers(client, topology)).to.deep.equal([]);
    }));
});
