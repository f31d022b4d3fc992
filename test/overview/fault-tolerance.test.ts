import { expect } from 'chai';
import { computeFaultTolerance } from '../../src/overview/fault-tolerance.js';
import { createOverview, type Layout } from './fake-layout.js';

const five = { shards: [[1, 2, 3, 4, 5]], metadata: [1, 2, 3, 4, 5] };

describe('the failures that a cluster survives', () => {
  const cases: readonly (readonly [string, Layout, readonly (number | null)[], string])[] = [
    [
      'include a zone if every group spans three',
      { zones: 'abc' },
      [1, 1, 1],
      'any one node or any one zone.',
    ],
    [
      'say how to set zones if there are none',
      { zones: '---' },
      [1, 1, null],
      'any one node; no node has a zone label (`quorate node label',
    ],
    [
      'are those of the weakest shard',
      {
        zones: 'abca',
        shards: [
          [1, 2, 3],
          [1, 2, 4],
        ],
      },
      [1, 1, 0],
      'but not of a whole zone.',
    ],
    [
      'depend on the metadata group too',
      { zones: 'abca', metadata: [1, 2, 4] },
      [1, 1, 0],
      'but not of a whole zone.',
    ],
    [
      'treat a host without a zone as one zone',
      { zones: '--c', hosts: 'xxy' },
      [1, 0, 0],
      'a whole host or zone.',
    ],
    [
      'assume that the largest zone fails first',
      { zones: 'abcdd', ...five },
      [2, 2, 1],
      'any 2 nodes or any one zone.',
    ],
    [
      'shrink while a voter is down',
      { zones: 'abcde', ...five, silent: [5] },
      [1, 1, 1],
      'any one node',
    ],
    [
      'are none with two replicas',
      { zones: 'abc', shards: [[1, 2]] },
      [0, 0, 0],
      'The loss of one node can',
    ],
    [
      'are none without a majority',
      { zones: 'abc', silent: [2, 3] },
      [0, 0, 0],
      'unavailable already',
    ],
    ['are none without a leader', { zones: 'abc', silent: [1] }, [0, 0, 0], 'unavailable already'],
    [
      'name a zone only if all its nodes are down',
      { zones: 'abca', silent: [3, 4] },
      [0, 0, 0],
      '; no node answers in zone c.',
    ],
  ];
  for (const [title, layout, counts, words] of cases)
    it(title, async () => {
      const { nodes, hosts, zones, text } = computeFaultTolerance(await createOverview(layout));
      expect([nodes, hosts, zones]).to.deep.equal(counts);
      expect(text).to.contain(words);
    });
});
