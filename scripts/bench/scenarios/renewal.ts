/**
 * `--only renewal` times a check and a renewal of a node, while a bystander sends small requests through
 * all nodes. It includes the checks that follow the renewal, until the former files are deleted.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Ballast, ballastValueBytes } from '../../../jepsen/ballast.js';
import { printTable } from '../../../src/cli/output.js';
import { QuorateClient } from '../../../src/client/index.js';
import { KiB } from '../../../src/runtime/bytes.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { rpc } from '../../../src/wire/rpc.js';

const renewedNode = 3;
const stepMsMax = 3_600_000;
const bystanderPauseMs = 10;

export async function measureRenewal({ mib }: { readonly mib: number }): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-renewal-'));
  const flags = { 'log-level': 'warn' };
  const cluster = await LocalCluster.start({ nodes: 3, shards: 3, directory, basePort: 0, flags });
  const client = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 60_000 });
  const waitForPhase = (...phases: string[]): Promise<void> =>
    cluster.waitFor(phases.join(' or '), stepMsMax, async () =>
      phases.includes((await cluster.status(renewedNode))?.renewal?.phase ?? ''),
    );
  const steps = {
    'a check of all shards, as by `shard repair`': () => checkAllShards(cluster),
    'the checks before the renewal': () =>
      cluster.waitFor('the renewal begins', stepMsMax, async () => {
        const { clientAddress } = cluster.node(renewedNode);
        return (await client.at(clientAddress, rpc.renewState, {}, {})).waitingFor === '';
      }),
    'the renewal, until all replicas serve': () => waitForPhase('verifying', 'done'),
    'the checks after it': () => waitForPhase('done'),
  };
  try {
    await new Ballast(client, 'key-', mib).fill();
    console.log(
      `Three nodes, each with ${mib} MiB in values of ${ballastValueBytes / KiB} KiB, in three shards.`,
    );
    const rows: string[][] = [];
    for (const [name, step] of Object.entries(steps))
      rows.push([name, ...(await measureStep(client, step))]);
    printTable(['step', 'seconds', "bystander's longest wait"], rows);
  } finally {
    client.close();
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}

async function checkAllShards(cluster: LocalCluster): Promise<void> {
  for (const { shardId: shard } of (await cluster.admin.topology()).shards)
    await cluster.admin.changeCluster({ kind: 'requestRepair', shard, fromNode: 0 });
  await cluster.waitFor('the checks', stepMsMax, async () =>
    (await cluster.statuses()).some(
      ({ verification }) => verification?.requestedShards.length === 0,
    ),
  );
}

/** Rejects if a request of the bystander fails. */
async function measureStep(
  client: QuorateClient,
  step: () => Promise<void>,
): Promise<readonly string[]> {
  const ended = new AbortController();
  let longestMs = 0;
  const standBy = async (): Promise<void> => {
    for (let turn = 0; !ended.signal.aborted; turn++) {
      const key = Buffer.from(`bystander-${turn % 100}`);
      const sinceMs = performance.now();
      await (turn % 3 === 0 ? client.put({ key, value: key }) : client.get({ key }));
      longestMs = Math.max(longestMs, performance.now() - sinceMs);
      await sleep(bystanderPauseMs);
    }
  };
  const startMs = performance.now();
  await Promise.all([step().finally(() => ended.abort()), standBy()]);
  return [((performance.now() - startMs) / 1000).toFixed(1), `${longestMs.toFixed(0)} ms`];
}
