import { expect } from 'chai';
import {
  listReceivingNodes,
  nextInstanceStep,
  type InstanceFacts,
  type InstanceStep,
} from '../../src/instances/steps.js';
import { findNode, type Topology } from '../../src/meta/topology/topology.js';
import { down, drain, replace } from '../cluster/controller/decision-cases.js';
import { after, clusterOf, joinOf } from '../meta/clusters.js';

const labelsOf = (instance: number, host = 'a'): Record<string, string> => ({
  host,
  'host-instance': String(instance),
});
const labelled = after(clusterOf(3), { kind: 'setLabels', node: 1, labels: labelsOf(1) });
const joined = after(labelled, joinOf(4, { labels: labelsOf(2) }));
const draining = after(joined, drain(4));

/**
 * Returns the next step on a host whose instances are nodes 1 and 4, by default for the second
 * instance.
 */
function stepOf(topology: Topology, facts: Partial<InstanceFacts> = {}): InstanceStep {
  const first = findNode(topology, 1);
  if (first === undefined) throw new Error('no node 1');
  const node = facts.instance === 1 ? first : findNode(topology, 4);
  return nextInstanceStep({
    topology,
    firstNode: first,
    node,
    instance: 2,
    count: 2,
    labels: {},
    isLeaving: false,
    ...facts,
  });
}

describe('the supervisor of instances (several node processes on one host)', () => {
  it('gives the first instance a host label before it lets a second instance join the cluster', () => {
    expect(stepOf(clusterOf(3)).kind).to.equal('none');
    expect(stepOf(clusterOf(3), { instance: 1 })).to.deep.include({
      labels: labelsOf(1, 'node-1'),
    });
    expect(stepOf(clusterOf(3), { instance: 1, labels: { host: 'a' } })).to.deep.include({
      labels: labelsOf(1),
    });
    expect(stepOf(labelled).kind).to.equal('join');
  });

  it('gives the other instances the host label that the first instance has in the cluster, not the locally configured one', () => {
    expect(stepOf(joined, { labels: { host: 'b' } }).kind).to.equal('none');
    const renamed = after(joined, { kind: 'setLabels', node: 1, labels: labelsOf(1, 'b') });
    expect(stepOf(renamed)).to.deep.equal({ kind: 'label', node: 4, labels: labelsOf(2, 'b') });
  });

  it('deletes an instance beyond the configured count only after it is drained and removed from the cluster', () => {
    const empty = after(draining, {
      kind: 'endOperation',
      id: 1,
      state: 'done',
      progress: '',
      nowMs: 4000,
    });
    const removed = after(empty, { kind: 'removeNode', node: 4, force: false, nowMs: 4000 });
    const kinds = [labelled, joined, draining, empty, removed].map(
      (each) => stepOf(each, { count: 1 }).kind,
    );
    expect(kinds).to.deep.equal(['join', 'drain', 'wait', 'remove', 'delete']);
    expect(stepOf(removed, { isLeaving: true }).kind, 'raised too late').to.equal('delete');
    expect(stepOf(removed).kind, 'removed by an operator').to.equal('stop');
  });

  it("cancels a drain that it started itself, but not an operator's drain", () => {
    expect(stepOf(draining, { isLeaving: true }).kind).to.equal('undrain');
    expect(stepOf(draining).kind).to.equal('none');
  });

  it('reports the nodes that a drain is waiting for', () => {
    expect(stepOf(after(draining, down(3)), { count: 1 }))
      .to.have.property('reason')
      .that.includes('start or replace node 3');
  });

  it('delays shutdown only while a replica is moving between two instances of its own host', () => {
    const moving = after(joined, replace(1, 4));
    expect(listReceivingNodes(moving, [1, 4])).to.deep.equal([4]);
    expect(listReceivingNodes(moving, [2, 4])).to.deep.equal([]);
  });
});
