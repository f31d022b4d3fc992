import { expect } from 'chai';
import { MiB } from '../../src/runtime/bytes.js';
import { ConfigInvalid, loadConfig } from '../../src/config/config.js';
import { parseRetentionRules } from '../../src/config/watch-retain.js';

/** Returns each rule as its prefix, its age in seconds and its size in MiB. */
function resolveRules(given: object): readonly unknown[] {
  const flags = { clusterId: 'c', dataDirectory: 'd', join: 'q0', ...given };
  const config = loadConfig({ flags, environment: {}, file: undefined });
  return parseRetentionRules(config.watchRetain).map(({ prefix, ageMs, bytesMax }) => [
    Buffer.from(prefix).toString('latin1'),
    ageMs / 1000,
    bytesMax / MiB,
  ]);
}

describe('--watch-retain', () => {
  it('takes rules as one text or as a list, with any bytes in their prefixes', () => {
    const rules = ['a=b,c/=1h30m,256', '%ff%3B%=7d,0.5'];
    for (const watchRetain of [rules, rules.join('; ')])
      expect(resolveRules({ watchRetain })).to.deep.equal([
        ['a=b,c/', 5400, 256],
        ['\xff;%', 604_800, 0.5],
      ]);
  });

  it('has no rules by default, and if it is off', () => {
    for (const watchRetain of ['off', ['off']])
      expect(resolveRules({ watchRetain })).to.deep.equal([]);
    expect(resolveRules({})).to.deep.equal([]);
  });

  it('rejects rules on a node whose watches are disabled', () => {
    expect(() => resolveRules({ watchRetain: '=1h,1', watchHistoryMib: 0 })).to.throw(
      ConfigInvalid,
      'needs watches',
    );
  });

  it('rejects malformed, repeated and too many rules', () => {
    const expectProblem = (watchRetain: unknown, text: string): void => {
      expect(() => resolveRules({ watchRetain })).to.throw(ConfigInvalid, text);
    };
    for (const rules of [
      '',
      [''],
      [],
      'a',
      'a=1h',
      'a=60,1',
      'a=1ms,1',
      'a=1h,0',
      'a=1h,1,b=1h,1',
      'off;=1h,1',
      7,
      `${'a'.repeat(256)}=1h,1`,
    ])
      expectProblem(rules, 'must be off, or rules like');
    expectProblem('a=1h,1;%61=2h,1', 'twice');
    expectProblem(
      Array.from({ length: 17 }, (_, n) => `${n}=1h,1`),
      'at most 16 rules',
    );
  });
});
