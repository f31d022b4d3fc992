import { expect } from 'chai';
import type { Change, ChangeRequest } from '../../jepsen/checkers/key-timeline.js';
import { checkNoResets, checkWatch, type WatchStep } from '../../jepsen/checkers/watch.js';
import type { Operation, Verdict } from '../../src/testing/history/history.js';

const at = (ns: number): Omit<Operation, 'op'> => ({
  client: 0,
  key: 'k',
  status: 'ok',
  callNs: ns,
  returnNs: ns + 1,
});
const write = (ns: number, value: ChangeRequest, result: number | 'info' | 'fail'): Operation => ({
  ...at(ns),
  op: 'change',
  value,
  ...(typeof result === 'number' ? { output: result } : { status: result }),
});

/** The change with revision N is requested at time 10 N. Its value is 100 + N. */
const writes: readonly Operation[] = [
  write(10, { kind: 'put', value: 101 }, 1),
  write(20, { kind: 'put', value: 102 }, 2),
  write(30, { kind: 'delete', replaces: 2 }, 3),
  write(40, { kind: 'expiring put', value: 104, replaces: 0 }, 4),
  write(50, { kind: 'put', value: 105 }, 'info'),
  write(60, { kind: 'put', value: 106 }, 'fail'),
  write(70, { kind: 'put', value: 107 }, 7),
  write(80, { kind: 'put', value: 108 }, 8),
];

function parseChange(word: string): Change {
  const revision = Number(word.slice(1));
  if (word.startsWith('p')) return ['put', 'k', revision, 100 + revision];
  return [word.startsWith('d') ? 'delete' : 'expired', 'k', revision];
}

/**
 * Builds a watcher's steps from words: `now@T` and `current@T` start it at time T, `p1`, `d3` and
 * `e5` are events with their revisions, and the others are marks.
 */
function parseSteps(client: number, text: string): Operation[] {
  return text.split(' ').map((word) => {
    const [name = '', ns = 100] = word.split('@');
    const output =
      name === 'now' || name === 'current'
        ? { kind: 'start', from: name }
        : /\d/.test(name)
          ? { kind: 'events', changes: [parseChange(name)] }
          : { kind: name === 'store' ? 'store token' : name };
    return { ...at(Number(ns)), client, op: 'watch', output };
  });
}

const faultlessSteps = 'current@0 synced@1 p1 store p2 resume p2 d3 p4 e5 p5 p7 p8';
const finalScan: Operation = { ...at(200), op: 'scan', output: [parseChange('p8')] };

const check = (steps: string, others = parseSteps(1, faultlessSteps)): Verdict =>
  checkWatch([...writes, ...others, ...parseSteps(2, steps), finalScan]);

describe('the checker of watch histories', () => {
  const valid = {
    'a start from now': 'now@25 d3 p4 e5 p5 p7 p8',
    'a start during a write, with its event': 'now@70 p7 p8',
    'a start during a write, without its event': 'now@70 p8',
    'a gap after a reset': 'now@0 p1 reset p7 synced p8',
    'changes during a listing': 'current@15 p1 p2 d3 synced p4 e5 p5 p7 p8',
    'a reset during a listing': 'current@15 p1 reset p7 synced p8',
    'a listing without a key whose expiry is still to come': 'current@45 synced e5 p5 p7 p8',
  };
  for (const [name, steps] of Object.entries(valid))
    it(`accepts ${name}`, () => {
      const verdict = check(steps);
      expect(verdict.valid, verdict.details.join('\n')).to.equal(true);
    });

  it('allows a reset only during a listing if the history is intact', () => {
    const runs = [
      'current@0 p1 reset p7 synced',
      'current@0 synced reset',
      'now@0 reset',
      'current@0 resume reset',
    ];
    expect(runs.map((steps) => checkNoResets(parseSteps(1, steps)).valid)).to.deep.equal([
      true,
      false,
      false,
      false,
    ]);
  });

  const anomalies: readonly (readonly [string, string, string])[] = [
    ['a repeated event', 'now@65 p7 p7 p8', 'repeated or out of order'],
    ['an event from before the start', 'now@75 p7 p8', 'repeated or out of order'],
    ['swapped events', 'now@65 p8 p7', 'neither put k = 107'],
    ['a lost first event', 'now@0 p2 d3 p4 e5 p5 p7 p8', 'neither put k = 101'],
    ['a lost delete', 'now@15 p2 p4 e5 p5 p7 p8', 'neither delete'],
    ['a lost expiry', 'now@35 p4 p5 p7 p8', 'neither expired'],
    ['a lost put that only another watcher saw', 'now@35 p4 e5 p7 p8', 'neither put k = 105'],
    ['a gap after a stored token', 'now@65 store p7 resume p8', 'neither put k = 107'],
    ['a put that failed', 'now@55 p6 p7 p8', 'was not committed'],
    ['a delete that nobody sent', 'now@75 p8 d9', 'no client deleted'],
    ['an event of the wrong kind', 'now@75 d8', 'conflicts with put'],
    ['the expiry of a key without a TTL', 'now@65 p7 e8 p8', 'had no TTL'],
    ['an outdated listing', 'current@75 p2 synced d3 p4 e5 p5 p7 p8', 'outdated'],
    ['a reset that goes back', 'now@65 p7 p8 reset p7 synced p8', 'outdated'],
    ['a listing that lacks a key', 'current@75 synced p8', 'which existed'],
    ['a gap after a listing', 'current@35 synced p8', 'neither put k = 107'],
    ['a key that is listed twice', 'current@75 p7 p7 synced p8', 'repeated'],
    ['a gap within a listing', 'current@15 p1 p7 synced p8', 'nor a reset'],
    ['a watch that fails', 'now@85 error', 'instead of moving'],
    ['a listing without an end', 'current@85 p8', 'never got'],
    ['a watcher that ends behind the state', 'now@65 p7', 'but the state is'],
  ];
  for (const [name, steps, text] of anomalies)
    it(`reports ${name}`, () => {
      const verdict = check(steps);
      expect(verdict.valid).to.equal(false);
      expect(verdict.details.join('\n')).to.contain(text);
    });

  it('reports a put that was applied twice, and an event of a key that is not watched', () => {
    const checkEvent = (change: Change): string => {
      const output: WatchStep = { kind: 'events', changes: [change] };
      const others = [
        ...parseSteps(1, 'now@0'),
        { ...at(99), client: 1, op: 'watch', output } as const,
      ];
      return check(faultlessSteps, others).details.join('\n');
    };
    expect(checkEvent(['put', 'k', 6, 105])).to.contain('applied twice');
    expect(checkEvent(['expired', 'other', 1])).to.contain('does not watch');
  });

  it('counts resets, and does not pass a history that consists of them', () => {
    const { valid, details } = check('now@0 p1 reset p8 synced', []);
    expect(valid).to.equal('unknown');
    expect(details.join('\n')).to.contain('resets skipped more');
    expect(details.at(-1)).to.contain('1 resets skipped 5 changes');
  });
});
