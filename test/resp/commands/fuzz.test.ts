import { expect } from 'chai';
import { Random } from '../../../raft/random.js';
import { KvError } from '../../../src/runtime/errors.js';
import { commands } from '../../../src/resp/commands/command-table.js';
import { Call } from '../../../src/shard/base/call.js';
import { ServedShard } from '../../shard/support/served-shard.js';
import { cases, chooseSize } from '../../support/cases.js';
import { buildTestJob } from '../support/test-job.js';

const keys = ['{1}k', '{1}l', '{1}m'];
/** Boundary values for numeric arguments. */
const numbers = [
  '0',
  '1',
  '-1',
  '2',
  '10',
  '1.5',
  '-0',
  'inf',
  '-inf',
  'nan',
  '1e300',
  '4294967296',
  '9223372036854775807',
  '-9223372036854775808',
  '9007199254740993',
  '9007199254740',
];
const options = [
  'f',
  'x',
  '',
  'NX',
  'XX',
  'GT',
  'LT',
  'EX',
  'PX',
  'EXAT',
  'PXAT',
  'KEEPTTL',
  'PERSIST',
  'GET',
  'CH',
  'INCR',
  'COUNT',
  'WITHSCORES',
  'BYSCORE',
  'BYLEX',
  'REV',
  'LIMIT',
  'LEFT',
  'RIGHT',
  'MIN',
  'MAX',
  'BEFORE',
  'AFTER',
  'MATCH',
  '*',
  '[a',
  '(1',
  '+',
  '-',
  'WEIGHTS',
  'AGGREGATE',
  'SUM',
  'u63',
  'i64',
  'SET',
  'INCRBY',
  'OVERFLOW',
  'SAT',
  'REPLACE',
  'ABSTTL',
  'BY',
  'STORE',
  'MAXLEN',
  'MINID',
  '~',
  '$',
  '>',
  'STREAMS',
  'CREATE',
  'MKSTREAM',
  'FORCE',
  '18446744073709551615-18446744073709551615',
];

describe('a Redis data command with random arguments', () => {
  it('always gets a reply, and writes only Raft log entries that every replica can apply', async function () {
    this.timeout(600_000);
    const random = new Random(7);
    const served = ServedShard.leading();
    const slotCommands = [...commands.values()].filter(
      ({ kind, name }) => kind === 'slot' && !/^(eval|script|fcall)/.test(name),
    );
    const outcomes = { done: 0, refused: 0 };
    const rounds = cases(chooseSize({ small: 6000, full: 15_000 }), 450);
    for (let round = 0; round < rounds; round++) {
      const { name = '', arity = 1 } = slotCommands[random.nextInt(slotCommands.length)] ?? {};
      const length = Math.abs(arity) - 1 + (arity < 0 ? random.nextInt(6) : 0);
      const word = (from: readonly string[]): Buffer =>
        Buffer.from(from[random.nextInt(from.length)] ?? '');
      const picked = Array.from({ length }, (_, at) =>
        at === 0 ? word(keys) : word([keys, numbers, numbers, options][random.nextInt(4)] ?? keys),
      );
      const command = [Buffer.from(name), ...picked];
      const said = command.join(' ');
      try {
        const { job: work, isRead } = buildTestJob({ commands: [command], version: 3 });
        if (work.keys.some((key) => key.byteLength === 0 || key.byteLength > 100)) continue;
        const done = isRead
          ? served.shard.executeReadOnly(work)
          : served.shard.execute(work, new Call());
        await Promise.all([done, served.settle()]);
        outcomes.done++;
      } catch (problem) {
        if (!(problem instanceof KvError))
          throw new Error(`${said}: ${String(problem)}`, { cause: problem });
        expect(problem.code, said).to.be.oneOf(['KV_INVALID', 'KV_TOO_LARGE']);
        outcomes.refused++;
      }
      if (round % 500 === 0) served.clock.jump(10_000);
    }
    expect(outcomes.done).to.be.above(rounds / 3);
    expect(served.fatal).to.deep.equal([]);
  });
});
