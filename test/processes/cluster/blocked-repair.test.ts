/** Replaces the disk of a real node with one that is too small, and then with one that has room. */
import { KiB } from '../../../src/runtime/bytes.js';
import { fetchClusterOverview } from '../../../src/cli/cluster/cluster-overview.js';
import { QuorateClient } from '../../../src/client/index.js';
import { listProblems } from '../../../src/overview/problems.js';
import { fixedDisk } from '../support/fixed-disk.js';
import { bytes } from '../support/fixture.js';
import { quorate } from '../support/quorate-command.js';
import { SeedNodes } from '../support/seed-nodes.js';

describe('a repair that lacks disk space', function () {
  this.timeout(300_000);
  let nodes: SeedNodes;
  let client: QuorateClient;

  function start(node: number, reserveMib = 16): void {
    const flags = `--bootstrap --bootstrap-shards 1 --tick-ms 75 --engine-memory-mib 32 --disk-reserve-mib ${reserveMib}`;
    nodes.start(node, [...nodes.seeds(3), ...flags.split(' ')], [fixedDisk, quorate, 'server']);
  }

  async function describeProblems(): Promise<string> {
    const problems = listProblems(await fetchClusterOverview(client));
    return problems.map(({ kind, text, remedy }) => `${kind}: ${text}. ${remedy}`).join(' ');
  }

  after(async () => {
    client.close();
    await nodes.close();
  });

  it('D585, D586: is measured after compression, names the node, and ends once there is room', async () => {
    nodes = new SeedNodes();
    await nodes.choosePorts(3);
    client = new QuorateClient({ endpoints: [0, 1].map((node) => nodes.address(node)) });
    for (const node of [0, 1, 2]) start(node);
    await nodes.ready(0, 1, 2);
    for (const [name, value] of Object.entries({ suspectAfterMs: 1000, downAfterMs: 2000 }))
      await client.changeCluster({ kind: 'setSetting', name, value });
    const value = Buffer.alloc(256 * KiB, '{"status":"delivered"}');
    // RocksDB compresses data only when it rewrites it into a lower level, which depends on the timing
    // of its flushes. So the shard grows until enough of it has been compressed.
    let count = 0;
    await nodes.until(0, /^compressed$/, async () => {
      for (const end = Math.min(count + 50, 1000); count < end; count++)
        await client.put({ key: bytes(`order-${count}`), value });
      const { diskBytes = 0 } =
        (await fetchClusterOverview(client)).groups[1]?.leader?.status ?? {};
      const share = diskBytes / (count * value.length);
      return count >= 200 && share > 0 && share < 0.7
        ? 'compressed'
        : `${share} of ${count} values`;
    });

    await nodes.wipe(2);
    // This reserve leaves the node working, but a new replica needs twice as much free space.
    start(2, 60 * 1024);
    await nodes.until(
      2,
      /cannot rebuild .* repair_blocked: the repair of shard 1 waits for \S+ .iB more free disk space on node 4/,
      describeProblems,
    );

    await nodes.kill(2);
    start(2);
    await nodes.ready(2);
    // The warning ends once the metadata leader has sampled the restarted node's disk.
    await nodes.until(2, /^unblocked$/, async () => {
      const problems = await describeProblems();
      return problems.includes('repair_blocked') ? problems : 'unblocked';
    });
  });
});
