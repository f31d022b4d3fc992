import { expect } from 'chai';
import { KvError } from '../../../src/runtime/errors.js';
import { fixedDisk, nearlyFull } from '../support/fixed-disk.js';
import { bytes, withCluster, type Fixture } from '../support/fixture.js';

/** Writes keys in all shards, and returns the set of results. */
async function putMany({ client }: Fixture): Promise<ReadonlySet<string>> {
  const ends = Array.from({ length: 60 }, (_, n) =>
    client.put({ key: bytes(`k${n}`), value: bytes('v') }).then(
      () => 'ok',
      (error: unknown) => (error instanceof KvError ? error.code : String(error)),
    ),
  );
  return new Set(await Promise.all(ends));
}

describe('a node whose disk is nearly full', function () {
  this.timeout(120_000);

  it('leads no shard, and writes succeed until the disks of a majority are nearly full', async () => {
    await withCluster({ shards: 3 }, async (fixture) => {
      const { cluster, client } = fixture;
      const restart = async (
        node: number,
        flags: Readonly<Record<string, string>>,
      ): Promise<void> => {
        await cluster.terminate(node);
        cluster.startNode(node, flags, { NODE_OPTIONS: fixedDisk });
        await cluster.waitUntilReady(30_000);
      };
      const leaders = (): Promise<readonly (number | undefined)[]> =>
        Promise.all([1, 2, 3].map((shard) => cluster.leader(shard)));
      await restart(1, nearlyFull);
      for (let round = 0; round < 5; round++)
        expect(await putMany(fixture)).to.deep.equal(new Set(['ok']));
      // Normally each node would lead one shard, but node 1 must lead none.
      await cluster.waitFor('the others lead', 30_000, async () => {
        const found = await leaders();
        return found.every((node) => node !== undefined && node !== 1) && new Set(found).size === 2;
      });
      await restart(2, nearlyFull);
      await cluster.waitFor('all know', 30_000, async () => {
        const ends = await putMany(fixture);
        return ends.size === 1 && ends.has('KV_DISK_FULL');
      });
      await client.delete({ key: bytes('k0') });
      expect((await client.get({ key: bytes('k0') })).found).to.equal(false);
      await restart(2, {});
      await cluster.waitFor('writes resume', 30_000, async () => {
        const ends = await putMany(fixture);
        return ends.size === 1 && ends.has('ok');
      });
    });
  });
});
