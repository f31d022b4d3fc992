import { expect } from 'chai';
import { commands } from '../../../src/resp/commands/command-table.js';
import { WorkMeter } from '../../../src/shard/values/work-meter.js';
import { buildKeyspace, execute, expandInput, largeInputs } from './large-inputs.js';
import { cases } from '../../support/cases.js';

const size = 600;

/** These touch one value or element, or walk stored elements only through reads that yield. */
const withoutOwnLoop = `
  get set setex psetex setnx getset getdel getex append setrange getrange substr strlen setbit getbit
  incr decr incrby decrby incrbyfloat type object expire pexpire expireat pexpireat persist ttl pttl
  expiretime pexpiretime hget hexists hstrlen hlen hsetnx hincrby hincrbyfloat llen lindex lset lmove
  blmove rpoplpush brpoplpush scard sismember smove zincrby zscore zcard zrank zrevrank zcount geodist
  xlen xsetid memory delex delifeq`;
/** These run the code of COPY, or that of scripts, which have their own tests. */
const delegating = 'rename renamenx move eval evalsha eval_ro evalsha_ro script';

/** Makes turns so short that a small input spans many. */
class ShortTurnMeter extends WorkMeter {
  override charge(units = 1): boolean {
    return super.charge(200 * units);
  }
}

/**
 * Runs a command, and returns for each of its turns how many buffers it converted to strings. Parsing
 * an argument or looking up a name needs one conversion, so this reveals work that was not charged.
 */
async function countWorkPerTurn(input: string): Promise<readonly number[]> {
  const turns: number[] = [];
  let conversions = 0;
  const work = new ShortTurnMeter(() => {
    turns.push(conversions);
    conversions = 0;
    return Promise.resolve();
  });
  const argv = await expandInput(input, size);
  const keyspace = await buildKeyspace(argv, size, work);
  const prototype = Buffer.prototype as { toString: (this: Buffer, ...args: unknown[]) => string };
  const { toString } = prototype;
  prototype.toString = function (...args) {
    conversions++;
    return toString.apply(this, args);
  };
  try {
    expect((await execute(argv, keyspace)).kind).not.to.equal('error');
  } finally {
    prototype.toString = toString;
  }
  return [...turns, conversions];
}

describe('a command with a large input (D280)', () => {
  it('is listed here, unless it has no loop of its own', () => {
    const tested = new Set(largeInputs.map((input) => input.split(' ')[0]));
    const untested = [...commands.values()].filter(
      ({ kind, name }) => kind === 'slot' && !tested.has(name),
    );
    const exempt = `${withoutOwnLoop} ${delegating}`.trim().split(/\s+/);
    expect(untested.map(({ name }) => name)).to.have.members(exempt);
  });

  for (const [index, input] of largeInputs.entries())
    it(`yields, and stops once its caller has gone: ${input}`, async () => {
      const turns = await countWorkPerTurn(input);
      expect(turns.length, 'turns').to.be.above(1);
      expect(Math.max(...turns), 'work in the longest turn').to.be.below(size / 4);
      if (index >= cases(largeInputs.length)) return;

      const cancellation = new Error('the caller has gone');
      let yieldsLeft = Math.floor(turns.length / 2);
      const work = new ShortTurnMeter(() =>
        --yieldsLeft > 0 ? Promise.resolve() : Promise.reject(cancellation),
      );
      const argv = await expandInput(input, size);
      const running = execute(argv, await buildKeyspace(argv, size, work));
      expect(await running.catch((cause: unknown) => cause)).to.equal(cancellation);
      expect(yieldsLeft).to.equal(0);
    });
});
