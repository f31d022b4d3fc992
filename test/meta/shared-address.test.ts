import { expect } from 'chai';
import { buildOperatorReply } from '../../src/api/services/admin-service.js';
import { completeInit } from '../../src/cluster/autopilot/new-shards.js';
import { nextReplicaMove } from '../../src/cluster/balancing.js';
import type { CommandOf } from '../../src/meta/commands/schema.js';
import { emptyTopology, type Topology } from '../../src/meta/topology/topology.js';
import { computeFaultTolerance } from '../../src/overview/fault-tolerance.js';
import { createOverview } from '../overview/fake-layout.js';
import { after, clusterOf, firstNode, initOf } from './clusters.js';

function buildInit(hosts: string, labels: Record<string, string> = {}): CommandOf<'init'> {
  const nodes = hosts
    .split(' ')
    .map((host, at) => firstNode(at + 1, { peerAddress: `${host}:${7000 + at}`, labels }));
  return initOf(nodes);
}

const create = (init: CommandOf<'init'>): Topology => after(emptyTopology, completeInit(init));

/** Counts the shards that have replicas on both of the first two nodes. */
const countCrowded = ({ shards }: Topology): number =>
  shards.filter(({ replicas }) => replicas.filter(({ node }) => node <= 2).length === 2).length;

describe('nodes that share an address and have no host label', () => {
  it('D921: get one replica of each shard together, also within one zone, and the balancer keeps that', () => {
    for (const labels of [{}, { zone: 'z' }]) {
      const topology = create(buildInit('a a b c', labels));
      expect(countCrowded(topology)).to.equal(0);
      expect(nextReplicaMove(topology)).to.equal(undefined);
    }
  });

  it('can still form a cluster by themselves', () => {
    const { shards } = create(buildInit('a a a'));
    expect(shards.map(({ replicas }) => replicas.length)).to.eql([3, 3, 3, 3]);
  });

  it('count as separate machines on loopback', () => {
    for (const host of ['127.0.0.1', 'localhost', '[::1]'])
      expect(countCrowded(create(buildInit(`${host} ${host} b c`))), host).to.equal(2);
  });

  it('D16: do not change where a logged command without a placement puts its shards', () => {
    expect(after(emptyTopology, buildInit('a a b c')).shards).to.eql(clusterOf(4).shards);
  });

  it('fail together in the fault tolerance', async () => {
    const { nodes } = buildOperatorReply(create(buildInit('a a b')));
    const { hosts, text } = computeFaultTolerance(
      await createOverview({ zones: '---', topology: { nodes } }),
    );
    expect(hosts).to.equal(0);
    expect(text).to.include('any one node, but not of a whole host');
  });
});
