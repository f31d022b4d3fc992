import { expect } from 'chai';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { cpSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { QuorateClient } from '../../../src/client/index.js';
import type { ReplicaListing } from '../../../src/group/recovery-plan.js';
import { itAtFullSize } from '../../support/cases.js';
import { bytes, text, withCluster } from '../support/fixture.js';

const extension = import.meta.filename.endsWith('.ts') ? 'ts' : 'js';
const quorate = join(import.meta.dirname, `../../../src/cli/quorate.${extension}`);

interface Ended {
  readonly code: number | null;
  readonly out: string;
  readonly err: string;
}

function recover(...args: readonly string[]): Promise<Ended> {
  return new Promise((resolve, reject) => {
    const child = spawn(process.execPath, [...process.execArgv, quorate, 'recover', ...args], {
      env: { ...process.env, NO_COLOR: '1' },
    });
    let [out, err] = ['', ''];
    child.stdout.on('data', (piece: Buffer) => (out += piece.toString()));
    child.stderr.on('data', (piece: Buffer) => (err += piece.toString()));
    child.on('error', reject);
    child.on('close', (code) => {
      resolve({ code, out, err });
    });
  });
}

async function expectRecover(
  args: readonly string[],
  code: number,
  shown: RegExp,
): Promise<string> {
  const ended = await recover(...args);
  expect(`${ended.out}${ended.err}`, args.join(' ')).to.match(shown);
  expect(ended.code, args.join(' ')).to.equal(code);
  return ended.out;
}

/** Checks that the leaders of groups 0 to `last` each report three voters. */
async function isWhole(cluster: LocalCluster, last: number): Promise<boolean> {
  for (let id = 0; id <= last; id++) {
    const leader = await cluster.leader(id);
    const reply = leader === undefined ? undefined : await cluster.status(leader);
    const group = reply?.groups.find(({ groupId }) => groupId === id);
    if (group?.voters.length !== 3 || group.learners.length > 0) return false;
  }
  return true;
}

describe('a cluster that lost its majority', function () {
  this.timeout(180_000);

  it('D07, D906: recovers from one survivor, and the old majority neither serves nor wins an election when it returns', () =>
    withCluster({ nodes: 3, shards: 2 }, async ({ cluster, client, directory }) => {
      const keys = Array.from({ length: 40 }, (_, n) => `k${n}`);
      for (const key of keys) await client.put({ key: bytes(key), value: bytes('old') });
      const [one, two, three] = cluster.nodes;
      if (one === undefined || two === undefined || three === undefined) throw new Error('3 nodes');
      const at = ['--data-directory', one.directory];
      await expectRecover(['list', ...at], 1, /is in use by another process/);
      await cluster.kill(1);
      // Only the majority receives these writes. They are acknowledged, but the forced recovery
      // discards them.
      for (const key of keys) await client.put({ key: bytes(`lost-${key}`), value: bytes('x') });
      const fence = { key: bytes('fence'), value: bytes('x') };
      const lostFence = (await client.put(fence)).revision;
      await cluster.kill(2);
      await cluster.kill(3);
      for (const node of [two, three]) renameSync(node.directory, `${node.directory}.lost`);

      const listing = join(directory, 'listing.json');
      const plan = join(directory, 'plan.json');
      writeFileSync(listing, await expectRecover(['list', ...at, '-o', 'json'], 0, /"replicas"/));
      const future = join(directory, 'future.json');
      const listed = readFileSync(listing, 'utf8');
      writeFileSync(
        future,
        listed.replace(/"listedMs":\d+/, `"listedMs": ${Date.now() + 3_600_000}`),
      );
      await expectRecover(['plan', future], 2, /is before node 1 was listed/);
      const plannedMs = Date.now();
      const planned = await recover('plan', listing);
      expect(planned.err).to.match(
        /metadata continues from replica 1 of node 1 .* generation \d{15,}, with/,
      );
      writeFileSync(plan, planned.out);
      const apply = ['apply', ...at, '--plan', plan];
      await expectRecover(apply, 2, /writes may be lost[^]*--yes/);
      await expectRecover([...apply, '--dry-run'], 0, /would be: recovers: shard 2/);
      await expectRecover([...apply, '--yes'], 0, /recovers: metadata[^]*recovers: shard 1/);
      await expectRecover([...apply, '--yes'], 0, /done before: metadata/);

      cluster.startNode(1);
      const survivor = new QuorateClient({ endpoints: [one.clientAddress], timeoutMs: 20_000 });
      expect((await survivor.put(fence)).revision).to.be.above(
        Math.max(lostFence, plannedMs * 1000),
      );
      for (const key of keys) {
        expect(text((await survivor.get({ key: bytes(key) })).kv?.value)).to.equal('old');
        expect((await survivor.get({ key: bytes(`lost-${key}`) })).found).to.equal(false);
        await survivor.put({ key: bytes(key), value: bytes('new') });
      }
      await cluster.waitFor('the topology knows of the recovery', 20_000, async () => {
        const { shards } = await survivor.topology();
        return shards.every(({ nodes }) => nodes.join() === '1');
      });

      for (const node of [two, three]) renameSync(`${node.directory}.lost`, node.directory);
      cluster.startNode(2);
      cluster.startNode(3);
      // The other replicas are rebuilt from the survivor's data, under new ids.
      await cluster.waitFor('three voters of each group', 60_000, () => isWhole(cluster, 2));
      for (const { clientAddress, node } of cluster.nodes) {
        const reader = new QuorateClient({ endpoints: [clientAddress], timeoutMs: 20_000 });
        for (const key of keys) {
          expect(text((await reader.get({ key: bytes(key) })).kv?.value), `${node}`).to.equal(
            'new',
          );
          expect((await reader.get({ key: bytes(`lost-${key}`) })).found).to.equal(false);
        }
        reader.close();
      }
      for (const id of [2, 3]) {
        const reply = await cluster.status(id);
        for (const { replicaId } of reply?.groups ?? [])
          expect(replicaId).to.be.greaterThan(1_000_000);
      }
      survivor.close();
    }));
});

describe('a cluster in which an older disk has decided an election', function () {
  this.timeout(180_000);

  itAtFullSize(
    'D840, D843: keeps the node with the lost writes stopped, until a recovery continues from it',
    () =>
      withCluster({ nodes: 3, shards: 2 }, async ({ cluster, client, directory }) => {
        const keys = Array.from({ length: 20 }, (_, n) => bytes(`k${n}`));
        const [current, older] = [cluster.node(2).directory, join(directory, 'older')];
        for (const id of [3, 2]) await cluster.kill(id);
        cpSync(current, older, { recursive: true });
        cluster.startNode(2);
        const patient = { timeoutMs: 60_000 };
        for (const key of keys) await client.put({ key, value: bytes('kept') }, patient);
        for (const id of [1, 2]) await cluster.kill(id);
        rmSync(current, { recursive: true });
        renameSync(older, current);
        for (const id of [2, 3]) cluster.startNode(id);
        const at = (id: number): string[] => ['--data-directory', cluster.node(id).directory];
        const list = (id: number): Promise<string> =>
          expectRecover(['list', ...at(id), '-o', 'json'], 0, /"replicas"/);
        // With a higher term, node 1 could depose the leaders, and then the other nodes would stop.
        const { replicas } = JSON.parse(await list(1)) as { replicas: ReplicaListing[] };
        for (const { group: groupId, term } of replicas)
          await cluster.waitFor(`group ${groupId} has passed term ${term}`, 60_000, async () => {
            const groups = (await cluster.statuses()).flatMap((status) => status.groups);
            const leader = groups.find(
              (each) => each.groupId === groupId && each.role === 'leader',
            );
            if (leader === undefined) return false;
            if (leader.term > term) return true;
            // A transfer fails if it meets an election, which raises the term too.
            await client.transferLeader({ groupId, toReplica: 0 }).catch(String);
            return false;
          });
        for (const key of keys) await client.put({ key, value: bytes('other') }, patient);

        cluster.allowExit(1, true);
        const expectStop = async (): Promise<void> => {
          await once(cluster.startNode(1), 'exit');
          expect(cluster.logTail(1, 1)).to.match(/has two histories.*KEEP THIS DATA DIRECTORY/);
        };
        await expectStop();
        for (const id of [2, 3]) await cluster.kill(id);
        await expectStop();

        const listings = cluster.ids.map((id) => join(directory, `node-${id}.json`));
        for (const [n, file] of listings.entries()) writeFileSync(file, await list(n + 1));
        const plan = join(directory, 'plan.json');
        const apply = ['apply', ...at(1), '--plan', plan, '--yes'];
        writeFileSync(
          plan,
          await expectRecover(['plan', ...listings], 0, /only --keep-contradicted/),
        );
        await expectRecover(apply, 3, /stays stopped/);
        const keep = ['plan', '--keep-contradicted', ...listings];
        writeFileSync(plan, await expectRecover(keep, 0, /shard 2 continues from .* of node 1/));
        await expectRecover(apply, 0, /released: node 1/);

        cluster.allowExit(1, false);
        cluster.startNode(1);
        const survivor = new QuorateClient({
          endpoints: [cluster.node(1).clientAddress],
          ...patient,
        });
        for (const key of keys)
          expect(text((await survivor.get({ key })).kv?.value)).to.equal('kept');
        survivor.close();
      }),
  );
});
