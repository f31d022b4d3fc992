import { expect } from 'chai';
import { bytes } from '../support/fixture.js';
import { RecoverySites, type Site } from '../support/recovery-sites.js';
import { follow, put, waitMs, waitUntilApplied } from './standby-sites.js';
import { chooseSize } from '../../support/cases.js';

const keyCount = chooseSize({ small: 4000, full: 1_000_000 });
const batchLength = 2000;

/** Counts the engine records of the only shard, which would include any tombstones of an import. */
async function countRecords({ cluster, client }: Site): Promise<number> {
  const address = cluster.node(1).clientAddress;
  let records = 0;
  await cluster.waitFor('the replica is hashed', waitMs, async () => {
    const { keys, pending } = await client.replicaHash(address, { groupId: 1 });
    records = keys;
    return !pending;
  });
  return records;
}

describe('a standby of a primary that creates and deletes many keys', function () {
  this.timeout(1_800_000);
  let sites: RecoverySites;

  before(() => (sites = new RecoverySites()));
  after(() => sites.stop());

  it('returns to its earlier number of stored records', async () => {
    const primary = await sites.startPrimary({ nodes: 1, shards: 2 });
    await put(primary, 'lasting', '1');
    const [points, standby] = await Promise.all([
      sites.takePoints(primary),
      sites.startEmptyNodes('standby', { nodes: 1 }),
    ]);
    const agent = follow(sites, standby, 1);
    const countAtFreshPoint = async (): Promise<number> => {
      await waitUntilApplied(standby, agent, await sites.waitForFreshPoint(points));
      return countRecords(standby);
    };
    const writeAll = async (kind: 'put' | 'delete'): Promise<void> => {
      for (let first = 0; first < keyCount; first += batchLength) {
        const operations = Array.from({ length: batchLength }, (_, n) => {
          const key = bytes(`job:${first + n}`);
          return kind === 'put' ? { put: { key, value: key } } : { delete: { key } };
        });
        const results = await primary.client.batch(operations);
        expect(results.find(({ error }) => error)).to.equal(undefined);
      }
    };
    const before = await countAtFreshPoint();
    await writeAll('put');
    expect(await countAtFreshPoint()).to.be.at.least(before + keyCount);
    await writeAll('delete');
    expect(await countAtFreshPoint()).to.equal(before);
    // A second copy of a backup would hide what the points have left behind.
    expect(agent.output.match(/copying backup/g)).to.have.length(1);
  });
});
