/** Tests how the closure of a primary survives a forced recovery of its metadata group. */
import { expect } from 'chai';
import { findLostClosure, toShardClosure } from '../../src/cluster/shard-closure.js';
import { supportedClusterLevel } from '../../src/config/level.js';
import { applyCommand } from '../../src/meta/commands/apply-command.js';
import { parseMetaCommand } from '../../src/meta/commands/schema.js';
import { decodeTopology, diffTopologyRecords } from '../../src/meta/topology/storage-format.js';
import { emptyTopology, type Topology } from '../../src/meta/topology/topology.js';
import { clusterOf } from '../meta/clusters.js';
import { ServedShard } from '../shard/support/served-shard.js';

function change(before: Topology, fields: object | undefined): Topology {
  const { topology, result } = applyCommand(before, { command: parseMetaCommand(fields, 1) });
  expect(result.kind).to.equal('done');
  return topology;
}

const close = (topology: Topology, standby = 'dr/1'): Topology =>
  change(topology, { kind: 'closeCluster', standby });
const reopen = (topology: Topology): Topology =>
  change(topology, { kind: 'reopenCluster', lastVersion: topology.closure?.lastVersion });
const recover = (topology: Topology): Topology =>
  change(topology, { kind: 'recoverGroup', group: 0, generation: 1, members: topology.metadata });

describe('the closure of a primary', () => {
  const open = clusterOf(3, { shards: 1, level: supportedClusterLevel });

  for (const [name, survivor, current] of [
    ['no closure', open, open],
    ['an earlier reopening', reopen(close(open)), reopen(close(open))],
    ['the closure for another standby', close(open, 'other/1'), reopen(close(open, 'other/1'))],
  ] as const)
    it(`D909: outlasts a recovery from a replica that has ${name}, until it is reopened`, async () => {
      const served = ServedShard.leading();
      const isClosedAt = async (topology: Topology): Promise<boolean> => {
        served.shard.followClosure(toShardClosure(topology));
        await served.settle();
        return served.replica.machine.isClosed;
      };
      expect(await isClosedAt(close(current))).to.equal(true);
      const recovered = recover(survivor);
      expect(await isClosedAt(recovered)).to.equal(true);
      const report = findLostClosure(recovered, served.replica.machine.closure);
      const repaired = change(recovered, report);
      expect(repaired.closure?.standby).to.equal('dr/1');
      expect(findLostClosure(repaired, served.replica.machine.closure)).to.equal(undefined);
      const reopened = reopen(repaired);
      expect(change(reopened, report).closure, 'after a delayed report').to.equal(undefined);
      expect(await isClosedAt(reopened)).to.equal(false);
    });

  it('is not reported by a node whose topology lags', () => {
    expect(findLostClosure(open, toShardClosure(close(open)))).to.equal(undefined);
  });

  it('leaves the version of its end in the stored topology', () => {
    const reopened = reopen(close(open));
    const records = [...diffTopologyRecords(emptyTopology, reopened)];
    const stored = decodeTopology(records.map(([name, text = '']) => [name, text] as const));
    expect(stored.reopenedVersion).to.equal(reopened.version);
  });
});
