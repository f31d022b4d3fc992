import { expect } from 'chai';
import { QuorateClient } from '../../../src/client/index.js';
import { bytes } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';
import { SeedNodes } from '../support/seed-nodes.js';

describe('an operator of a single node', function () {
  this.timeout(120_000);
  let nodes: SeedNodes;
  let client: QuorateClient;

  async function start(...flags: readonly string[]): Promise<void> {
    nodes.start(0, [...nodes.seeds(1), '--bootstrap', '--bootstrap-shards', '1', ...flags]);
    await nodes.ready(0);
  }

  before(async () => {
    nodes = new SeedNodes();
    await nodes.choosePorts(1);
    client = new QuorateClient({ endpoints: [nodes.address(0)] });
    await start('--labels', 'rack=1');
  });

  after(async () => {
    client.close();
    await nodes.close();
  });

  it('adds labels by a restart, and is warned about options that differ until they agree', async () => {
    await nodes.kill(0);
    await start('--labels', 'rack=2,zone=a', '--weight', '200');
    const readWarnings = async (): Promise<string> =>
      ((await client.status(nodes.address(0))).warnings ?? [])
        .filter((each) => each.includes('no effect'))
        .join();
    await nodes.until(0, /quorate node label 1 rack=2.*quorate node weight 1 200/, readWarnings);
    expect((await client.topology()).nodes[0]?.labels).to.deep.equal(['rack=1', 'zone=a']);
    await client.changeCluster({ kind: 'setLabels', node: 1, labels: { rack: '2', zone: 'a' } });
    await client.changeCluster({ kind: 'setWeight', node: 1, weight: 200 });
    await nodes.until(0, /^$/, readWarnings);
  });

  it('splits a shard without copying its huge slot, which the split and a rebalance name', async () => {
    const value = Buffer.alloc(10_000);
    await Promise.all(
      Array.from({ length: 100 }, (_, at) => client.put({ key: bytes(`{redis.db1}${at}`), value })),
    );
    await client.put({ key: bytes('other'), value });
    const cli = new QuorateCommand([nodes.address(0)]);
    for (const command of ['shard split 1 --wait', 'cluster rebalance --dry-run']) {
      const { code, err } = await cli.run(command.split(' '));
      expect(code, err).to.equal(0);
      expect(err).to.match(/\(Redis database 1\) holds .* and cannot be divided/);
    }
    expect((await client.topology()).migrations.map(({ keys }) => keys)).to.deep.equal([1]);
  });
});
