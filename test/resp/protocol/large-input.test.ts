import { expect } from 'chai';
import { defaultLimits } from '../../../src/config/limits.js';
import { commands } from '../../../src/resp/commands/command-table.js';
import { findArgumentCountError } from '../../../src/resp/definition/argument-count.js';
import { parseFloatArg } from '../../../src/resp/protocol/arguments.js';
import { Glob } from '../../../src/resp/protocol/glob.js';
import {
  array,
  bulk,
  double,
  encodeLargeReply,
  encodeReply,
} from '../../../src/resp/protocol/reply.js';
import { WorkMeter } from '../../../src/shard/values/work-meter.js';

describe('the Redis protocol with large input', () => {
  let yields: number;
  let work: WorkMeter;
  beforeEach(() => {
    yields = 0;
    work = new WorkMeter(() => {
      yields++;
      return Promise.resolve();
    });
  });

  it('allows more arguments only to bulk commands (D282)', () => {
    const check = (name: string, length: number): string | undefined =>
      findArgumentCountError(commands.get(name) ?? expect.fail(name), length, {
        store: { limits: defaultLimits },
      });
    expect(check('set', 10_000)).to.equal(undefined);
    expect(check('sadd', 250_000)).to.equal(undefined);
    for (const name of ['set', 'subscribe'])
      expect(check(name, 10_001)).to.match(/limit of 10000 \(--batch-length-max\)$/);
  });

  it('encodes a large reply in several turns', async () => {
    const names = Array.from({ length: 10_000 }, (_, n) => 'x'.repeat(n % 100 === 0 ? n : n % 9));
    const entries = names.map((name) => [bulk(name), double(1.5)] as const);
    const reply = array([{ kind: 'pairs', entries }]);
    const bulks = names.map((name) => `$${name.length}\r\n${name}\r\n`);
    const expected = {
      2: `*1\r\n*20000\r\n${bulks.map((each) => `${each}$3\r\n1.5\r\n`).join('')}`,
      3: `*1\r\n*10000\r\n${bulks.map((each) => `*2\r\n${each},1.5\r\n`).join('')}`,
    };
    for (const version of [2, 3] as const) {
      expect(String(await encodeLargeReply(reply, version, work))).to.equal(expected[version]);
      expect(String(encodeReply(reply, version))).to.equal(expected[version]);
    }
    expect(yields).to.be.above(4);
  });

  it('yields while it matches one long text', async () => {
    const glob = new Glob(Buffer.from(`*${'a'.repeat(4000)}b`));
    const texts = ['b', 'c'].map((end) => Buffer.from('a'.repeat(30_000) + end));
    expect(await glob.filter(texts, (text) => text, work)).to.have.members(texts.slice(0, 1));
    expect(yields).to.be.above(4);
  });

  it('matches wildcards at every position of a long pattern', () => {
    for (let length = 0; length < 70; length++)
      for (const [wildcard, source] of Object.entries({ '*': '.*', '?': '.', '[^b]': '[^b]' }))
        for (const end of ['', 'b'])
          for (const rest of ['', 'a', 'b', 'ab', 'bb', 'abab']) {
            const start = 'a'.repeat(length);
            const glob = new Glob(Buffer.from(start + wildcard + end));
            const expected = new RegExp(`^${source}${end}$`).test(rest);
            expect(glob.matches(Buffer.from(start + rest))).to.equal(expected);
          }
  });

  it('rejects a million digits that are no number, without backtracking over them', () => {
    expect(() => parseFloatArg(Buffer.from(`${'1'.repeat(1e6)}x`))).to.throw('not a valid float');
  });
});
