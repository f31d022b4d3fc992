import { expect } from 'chai';
import type { GroupStatusMessage } from '../../../proto/messages.js';
import { findGroupWait } from '../../../src/node/renewal/conditions.js';
import type { ClusterOverview } from '../../../src/overview/overview.js';

/**
 * Asks whether node 1 may renew its state. Each text is a group, beginning with the metadata group, and each
 * word the replica on the next node: `i` is intact, `d` damaged, `q` quarantined, `e` empty, `b` behind,
 * and `-` silent. `L` marks the leader, and `r` a replica that does not vote.
 */
function findWait(texts: readonly string[], isRequested = false, finding = ''): string {
  const groups = texts.map((text, id) => {
    const words = text.split(' ').map((word, at) => ({ word, node: at + 1 }));
    const voters = words.filter(({ word }) => !word.includes('r')).map(({ node }) => node);
    const describe = (word: string): Partial<GroupStatusMessage> => ({
      groupId: id,
      voters,
      commitIndex: 10,
      lastIndex: word.includes('b') ? 9 : 10,
      restoring: word.includes('e'),
      readFailure: word.includes('d') ? 'Corruption' : '',
      ...(word.includes('q') && { quarantine: {} as GroupStatusMessage['quarantine'] }),
    });
    const running = words.filter(({ word }) => !word.includes('-'));
    const leader = words.find(({ word }) => word.includes('L'));
    return {
      id,
      leader: leader && { node: leader.node, status: describe(leader.word) },
      replicas: new Map(running.map(({ word, node }) => [node, describe(word)])),
    };
  });
  const verification = { findings: finding === '' ? [] : [{ groupId: 1, state: finding }] };
  const nodes = [1, 2, 3].map((nodeId) => ({ node: { nodeId }, reply: { verification } }));
  const replicas = groups.map((group) => group.replicas.get(1) as GroupStatusMessage);
  const overview = { groups, nodes } as unknown as ClusterOverview;
  return findGroupWait(overview, { node: 1, replicas, isRequested })?.waitingFor ?? 'nothing';
}

describe('D761: a node that must renew its state', () => {
  const healthy = 'i iL i';
  for (const [when, groups, expected] of [
    ['all others are intact', [healthy, 'd iL i'], 'nothing'],
    ['one other voter is intact', [healthy, 'd iL d'], 'nothing'],
    ['a reader is silent', [healthy, 'd iL i -r'], 'nothing'],
    ['it is a reader, and a voter is silent', [healthy, 'dr iL i -'], 'nothing'],
    ['no other voter is intact', [healthy, 'dL d q ir'], 'an intact replica of shard 1'],
    ['it has the only replica', [healthy, 'dL'], 'an intact replica of shard 1'],
    ['another group needs its copy', ['iL d d', 'd iL i'], 'an intact replica of the metadata'],
    ['a voter is silent', [healthy, 'd iL -'], 'node 3, which shard 1 needs'],
    ['a voter lacks its entries', [healthy, 'd iL ib'], 'node 3 to catch up in shard 1'],
    ['a voter is empty', ['i iL e', 'd iL i'], 'node 3 to catch up in the metadata'],
    ['a group has no leader', [healthy, 'd i i'], 'a leader of shard 1'],
    ['a group has two voters', [healthy, 'd iL'], 'an operator, because shard 1 has only two'],
  ] as const)
    it(`waits for ${expected} if ${when}`, () => {
      expect(findWait(groups)).to.contain(expected);
    });

  it('lets an operator pause a group of two voters, but not erase its only intact replica', () => {
    expect(findWait([healthy, 'd iL'], true)).to.equal('nothing');
    expect(findWait([healthy, 'iL d'], true)).to.equal('an intact replica of shard 1');
  });

  it('copies no replica that a check has disputed', () => {
    expect(findWait([healthy, 'd iL i'], true, 'noMajority')).to.contain('a decision on shard 1');
    expect(findWait([healthy, 'd iL i'], false, 'unreadable')).to.equal('nothing');
  });
});
