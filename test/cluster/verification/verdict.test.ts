import { expect } from 'chai';
import { decide } from '../../../src/cluster/decisions.js';
import {
  decideVerdict,
  mayAcceptSource,
  type Evidence,
} from '../../../src/cluster/verification/verdict.js';
import { down, replaceAfterMs, situationOf, spareCluster } from '../controller/decision-cases.js';

/**
 * Each word describes the replica on the next node. A capital letter is its hash, `!` says that it contradicts
 * its checksums, `q` that it is quarantined, `r` that it does not vote, and `-` that it has no result.
 */
function collectEvidence(text: string, more: Partial<Evidence> = {}): Evidence {
  const replicas = text.split(' ').map((word, at) => ({
    node: at + 1,
    isVoter: !word.includes('r'),
    isQuarantined: word.includes('q'),
    root: word.includes('-')
      ? undefined
      : { hash: word.replaceAll(/[^A-Z]/g, ''), damage: word.includes('!') ? 'wrong' : '' },
  }));
  const usual = {
    hasMixedVersions: false,
    lacksVoters: false,
    recentRepair: undefined,
    isAutopilotOn: true,
    request: undefined,
  };
  return { replicas, ...usual, ...more };
}

function judge(text: string, more?: Partial<Evidence>): string {
  const verdict = decideVerdict(collectEvidence(text, more));
  if (verdict.kind !== 'different') return verdict.kind;
  return `${verdict.state}, stop [${verdict.quarantine.join()}], rebuild [${verdict.rebuild.join()}]`;
}

const request = (fromNode: number): Partial<Evidence> => ({ request: { fromNode } });

describe('D631 D632: the verdict on the replicas of a shard', () => {
  const cases: readonly (readonly [string, string, string, Partial<Evidence>?])[] = [
    ['accepts equal replicas', 'A A A -r', 'equal'],
    ['takes a missing result for no difference', 'A A -', 'incomplete'],
    [
      'repairs a replica that the majority contradicts',
      'A B A',
      'rebuilding, stop [2], rebuild [2]',
    ],
    ['repairs a damaged key index', 'A A A!', 'rebuilding, stop [3], rebuild [3]'],
    [
      'sees no dispute in a damaged and a missing voter',
      'A B! -',
      'awaitsVoters, stop [2], rebuild []',
    ],
    [
      'sees no dispute in the second damage of a read replica',
      'A A A Br',
      'awaitsOperator, stop [4], rebuild []',
      { recentRepair: 'learner' },
    ],
    [
      'repairs a voter after a read replica',
      'A A B',
      'rebuilding, stop [3], rebuild [3]',
      { recentRepair: 'learner' },
    ],
    ['repairs a read replica', 'A A A Br', 'rebuilding, stop [4], rebuild [4]'],
    ['rebuilds a replica that is out of service', 'A Aq A', 'rebuilding, stop [2], rebuild [2]'],
    [
      'D631: distrusts a majority that contradicts its checksums',
      'B! A B!',
      'noMajority, stop [1,3], rebuild []',
    ],
    ['D631: changes nothing if all differ', 'A B C', 'noMajority, stop [], rebuild []'],
    [
      'D631: takes half of the voters for no majority',
      'A A B B',
      'noMajority, stop [], rebuild []',
    ],
    ['D631: counts no read replica', 'A B - Ar Ar', 'noMajority, stop [], rebuild []'],
    [
      'rebuilds nothing until all voters are verified',
      'A A A B -',
      'awaitsVoters, stop [4], rebuild []',
    ],
    [
      'D632: keeps serving if all voters are damaged',
      'A! A! A! Ar',
      'noIntactReplica, stop [], rebuild []',
    ],
    ['D632: keeps a single replica in service', '!', 'noIntactReplica, stop [], rebuild []'],
    [
      'lets a group get its missing voter',
      'A! B',
      'awaitsVoters, stop [1], rebuild []',
      { lacksVoters: true },
    ],
    [
      'D633: adds no voter while two intact ones differ',
      'A B',
      'noMajority, stop [], rebuild []',
      { lacksVoters: true },
    ],
    ['D634: leaves a bad block to its node', 'A ! A', 'unreadable, stop [], rebuild []'],
    ['D634: leaves two bad blocks to their nodes', 'A ! !', 'unreadable, stop [], rebuild []'],
    [
      'suspects a bug after a repair',
      'A A B!',
      'repeated, stop [3], rebuild []',
      { recentRepair: 'voter' },
    ],
    [
      'suspects a bug between releases',
      'A A B',
      'mixedVersions, stop [], rebuild []',
      { hasMixedVersions: true },
    ],
    [
      'only stops the replica without the autopilot',
      'A A B',
      'awaitsOperator, stop [3], rebuild []',
      { isAutopilotOn: false },
    ],
    [
      'repairs on request despite a suspected bug',
      'A A B',
      'rebuilding, stop [3], rebuild [3]',
      { recentRepair: 'voter', ...request(0) },
    ],
    [
      'D631: needs a majority on request too',
      'B! A B!',
      'noMajority, stop [1,3], rebuild []',
      request(0),
    ],
    [
      'copies the replica that an operator names',
      'B!q A C',
      'rebuilding, stop [1,3], rebuild [1,3]',
      request(2),
    ],
    [
      'D631: never copies a damaged replica',
      'B! A A',
      'unfitSource, stop [1], rebuild []',
      request(1),
    ],
  ];
  for (const [title, replicas, expected, more] of cases)
    it(title, () => {
      expect(judge(replicas, more)).to.equal(expected);
    });

  it('D760: accepts a damaged source only on request, if it is readable and no voter is intact', () => {
    const accepts = (text: string, more?: Partial<Evidence>): boolean =>
      mayAcceptSource(collectEvidence(text, more));
    for (const text of ['A!', 'A! A! A!', 'A! B! ! Ar'])
      expect(accepts(text, request(1)), text).to.equal(true);
    for (const text of ['A! A! B', 'A! A! -', '! A! A!'])
      expect(accepts(text, request(1)), text).to.equal(false);
    expect(accepts('A! A! A!')).to.equal(false);
  });

  it('D633: keeps the controller from replacing a lost replica of a disputed shard', () => {
    const input = situationOf({
      topology: spareCluster(down(3)),
      silent: { 3: 2 * replaceAfterMs },
    });
    const listKinds = (shard: number, ...outvoted: number[]): string[] =>
      decide({ ...input, disputedShards: new Map([[shard, outvoted]]) }).map(({ kind }) => kind);
    expect(listKinds(1, 3)).to.include('replaceReplica');
    expect(listKinds(2)).to.include('replaceReplica');
    expect(listKinds(1)).not.to.include('replaceReplica');
  });
});
