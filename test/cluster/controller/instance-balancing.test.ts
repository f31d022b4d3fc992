import { expect } from 'chai';
import { decide, listGroupsNeedingReports } from '../../../src/cluster/decisions.js';
import { listShardsMovingWithinHost } from '../../../src/cluster/instance-balancing.js';
import { nextReplicaMove } from '../../../src/cluster/balancing.js';
import type { Topology } from '../../../src/meta/topology/topology.js';
import { after, clusterOf, joinOf } from '../../meta/clusters.js';
import { decided, drain, replace, setting, situationOf } from './decision-cases.js';

/** Creates a cluster of three hosts whose additional instances have newly joined. */
function hostsOf(instances: number, shards: number, label = 'host-instance'): Topology {
  let topology = clusterOf(3, { shards });
  for (let node = 1; node <= 3 * instances; node++) {
    const labels = { host: `h${node % 3}`, [label]: String(Math.ceil(node / 3)) };
    topology = after(
      topology,
      node <= 3 ? { kind: 'setLabels', node, labels } : joinOf(node, { labels }),
    );
  }
  return topology;
}

describe('balancing replicas across instances (several node processes on one host)', () => {
  it('gives each of 16 instances on 3 hosts three replicas and one leader, without the usual rebalancing delay', () => {
    let topology = hostsOf(16, 48);
    for (let round = 0; round < 50; round++) {
      const situation = situationOf({ topology });
      const asked = listGroupsNeedingReports(situation);
      const reports = new Map([...situation.reports].filter(([id]) => asked.includes(id)));
      topology = after(topology, ...decide({ ...situation, reports }));
    }
    for (const { id } of topology.nodes) {
      const places = topology.shards.map(({ replicas }) =>
        replicas.findIndex(({ node }) => node === id),
      );
      expect(places.filter((at) => at >= 0)).to.have.length(3);
      expect(places.filter((at) => at === 0)).to.have.length(1);
    }
    expect(topology.next.operation - 1, 'no replica moves twice').to.equal(3 * 45);
    expect(nextReplicaMove(topology)).to.equal(undefined);
  });

  it('limits concurrent replica moves to spreadMax per host', () => {
    const topology = hostsOf(4, 12);
    expect(decided({ topology })).to.have.length(3);
    expect(decided({ topology: after(topology, setting('spreadMax', 2)) })).to.have.length(6);
    expect(decided({ topology: after(topology, setting('spreadMax', 0)) })).to.have.length(0);
  });

  it('treats a replica move as urgent only if its source and target are on the same host', () => {
    const topology = after(hostsOf(2, 2), joinOf(7));
    expect(
      listShardsMovingWithinHost(after(topology, replace(1, 4))).map(({ id }) => id),
    ).to.deep.equal([1]);
    expect(listShardsMovingWithinHost(after(topology, replace(1, 7)))).to.deep.equal([]);
  });

  it('pauses the drain of an instance that has just disconnected, and resumes it after ten seconds', () => {
    const topology = after(hostsOf(2, 1), drain(1));
    const moves = (silent: Record<number, number>): boolean =>
      decided({ topology, silent }).some(({ kind }) => kind === 'replaceReplica');
    expect([moves({}), moves({ 1: 0 }), moves({ 1: 10_000 })]).to.deep.equal([true, false, true]);
  });

  it('moves no replicas while a node is disconnected', () => {
    expect(decided({ topology: hostsOf(4, 12), silent: { 12: 1 } })).to.deep.equal([]);
  });

  it('moves no replicas between ordinary nodes that merely share a host label', () => {
    expect(decided({ topology: hostsOf(4, 12, 'rack') })).to.deep.equal([]);
  });
});
