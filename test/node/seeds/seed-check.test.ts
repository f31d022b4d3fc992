import { expect } from 'chai';
import { findNode, type Topology } from '../../../src/meta/topology/topology.js';
import type { SeedAnswer } from '../../../src/node/seeds/protocol.js';
import { emptySeedRecord } from '../../../src/node/seeds/report.js';
import { SeedCheck } from '../../../src/node/seeds/seed-check.js';
import { formatClusterIdentity } from '../../../src/router/admission/cluster-guard.js';
import { after, clusterOf, joinOf } from '../../meta/clusters.js';

const whole = clusterOf(5, { shards: 1 });
const address = (node: number): string => findNode(whole, node)?.clientAddress ?? expect.fail();
const without = (...nodes: number[]): Topology => ({
  ...whole,
  nodes: whole.nodes.map((node) =>
    nodes.includes(node.id) ? { ...node, state: 'removed' } : node,
  ),
});
const silence = (seed: string): SeedAnswer => ({
  kind: 'silent',
  address: seed,
  reason: 'refused',
});

function answer(seed: string, nodeId: number, identity = formatClusterIdentity(whole)): SeedAnswer {
  const clientAddress = address(nodeId);
  const node = { directoryId: '', peerAddress: '', clientAddress, labels: [], weight: 1, level: 8 };
  const report = { ...emptySeedRecord, clusterId: 'test', identity, nodeId, node, options: '' };
  return { kind: 'report', address: seed, report };
}

describe('D850: the warning about seeds that have left', () => {
  for (const [seeds, removed, suggested] of [
    [[1, 2, 3], [], undefined],
    [[1, 2, 3], [1], undefined],
    [
      [1, 2, 3],
      [1, 2],
      [3, 4, 5],
    ],
    [[1, 2], [1], [2, 3, 4]],
    [[1], [], undefined],
    [[1], [1], [2, 3, 4]],
    [[1, 2, 3], [2, 3, 4, 5], undefined],
    [[1, 2, 3], [1, 2, 3, 4], [5]],
  ] as const)
    it(`is ${suggested ? 'given' : 'absent'} for the seeds [${seeds.join()}] after the removal of [${removed.join()}]`, () => {
      const warnings = new SeedCheck(seeds.map(address)).listWarnings(without(...removed));
      expect(warnings.map((text) => text.split('use --seeds ')[1])).to.deep.equal(
        suggested ? [suggested.map(address).join()] : [],
      );
    });

  it('is absent once a new node has the address of a removed seed', () => {
    const topology = after(without(1), { ...joinOf(6), clientAddress: address(1) });
    expect(new SeedCheck([address(1)]).listWarnings(topology)).to.deep.equal([]);
  });

  const name = 'quorate.example:7400';
  const [lost, found] = [silence(name), answer(name, 2)];
  for (const [title, answers, isConnected, count] of [
    ['has not been asked', [], true, 0],
    ['leads to different members', [found, answer(name, 3), found], true, 0],
    ['fails now and then', [lost, lost, found, lost, lost], true, 0],
    ['is silent while a member is down', [lost, lost, lost], false, 0],
    ['is silent while all members run', [found, lost, lost, lost], true, 1],
    ['works again', [lost, lost, lost, found], true, 0],
    ['leads to a removed node', [lost, lost, answer(name, 1)], true, 1],
    ['leads to another cluster', [lost, lost, answer(name, 2, 'test/other')], true, 1],
  ] as const)
    it(`is ${count > 0 ? 'given' : 'absent'} for a name that no node advertises, and that ${title}`, () => {
      const check = new SeedCheck([name]);
      for (const each of answers) check.record(without(1), [each], isConnected);
      expect(check.listWarnings(without(1))).to.have.length(count);
    });

  it('ends when the name of a removed seed leads to a member', () => {
    const check = new SeedCheck([address(1)]);
    check.record(whole, [answer(address(1), 1)], true);
    expect(check.listWarnings(without(1))).to.have.length(1);
    check.record(without(1), [answer(address(1), 4)], true);
    expect(check.listWarnings(without(1))).to.deep.equal([]);
  });

  it('asks only the seeds that no member advertises, every ten seconds', () => {
    const check = new SeedCheck([address(1), address(2), name]);
    const asked = [0, 9999, 10_000].map((nowMs) => check.takeDueSeeds(without(1), nowMs));
    expect(asked).to.deep.equal([[address(1), name], [], [address(1), name]]);
  });
});
