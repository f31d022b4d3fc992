import { expectSameReplies } from '../support/random-commands.js';
import { findServer, RealRedis } from '../support/real-redis.js';
import { maskStreamReply } from '../support/stream-mask.js';
import { cases } from '../../support/cases.js';

const partMax = '18446744073709551615';
const times = (count: number, text: string): string[] => Array.from({ length: count }, () => text);

const commands = [
  ...times(10, 'XADD key ms-any field value'),
  'XADD key trim* newId field value field*',
  'XADD key NOMKSTREAM ms-any field value',
  'XTRIM key trim trim*',
  'XTRIM key MAXLEN length',
  'XTRIM key MINID id',
  ...times(2, 'XDEL key id id*'),
  'XDELEX key policy* IDS ids policy*',
  'XDELEX key policy IDS 2 id id',
  'XACKDEL key group policy* IDS ids',
  ...times(2, 'XACKDEL key group policy IDS 3 goodId goodId goodId'),
  'XTRIM key MAXLEN length policy',
  'XTRIM key policy MINID id',
  'XADD key policy MAXLEN length ms-any field value',
  'XLEN key',
  'XRANGE key bound bound countOption*',
  'XREVRANGE key bound bound countOption*',
  'XRANGE key - +',
  'XSETID key id setIdOption*',
  'XREAD readOption* STREAMS key position',
  'XREAD STREAMS key key position position*',
  ...times(2, 'XGROUP CREATE key group position groupOption*'),
  'XGROUP CREATE key group 0 MKSTREAM',
  'XGROUP SETID key group position groupOption*',
  'XGROUP subcommand key group consumer*',
  'XGROUP DELCONSUMER key group consumer',
  ...times(4, 'XREADGROUP GROUP group consumer COUNT 2 STREAMS key >'),
  ...times(2, 'XREADGROUP GROUP group consumer readOption* STREAMS key position'),
  'XREADGROUP GROUP group consumer STREAMS key key position position*',
  'XREADGROUP COUNT 1 COUNT 2 STREAMS key >',
  ...times(2, 'XACK key group id id*'),
  'XPENDING key group',
  'XPENDING key group idleOption* bound bound number consumer*',
  'XPENDING key group - + 100 consumer*',
  ...times(3, 'XCLAIM key group consumer minIdle id id* claimOption*'),
  ...times(2, 'XAUTOCLAIM key group consumer minIdle bound autoOption*'),
  'XINFO STREAM key infoOption*',
  ...times(2, 'XINFO STREAM key FULL'),
  ...times(2, 'XINFO GROUPS key'),
  'XINFO CONSUMERS key group',
  'XINFO subcommand key group*',
  'other',
];

const words = {
  key: [...times(12, 'a'), ...times(5, 'b'), 'c'],
  other: [
    'DEL key',
    'SET c x',
    'TYPE key',
    'EXISTS key',
    'COPY a b REPLACE',
    'RENAME b a',
    'LLEN a',
  ],
  policy: ['KEEPREF', 'DELREF', 'ACKED', 'acked'],
  ids: ['1 id', '2 id id', 'number id*'],
  field: ['f', 'g', ''],
  value: ['1', 'two'],
  'ms-any': ['1-*', '2-*', '2-*', '3-*', '3-*'],
  goodId: ['1', '2', '3'].flatMap((ms) => [ms, ...[1, 2, 3, 4, 6].map((seq) => `${ms}-${seq}`)]),
  oddId: [
    '0',
    '0-0',
    '-',
    '+',
    '',
    'x',
    '1-',
    '-1',
    '1-2-3',
    '02-+1',
    '1-x',
    '18446744073709551616',
  ],
  id: [...times(12, 'goodId'), 'oddId'],
  newId: ['id', 'ms-any', '0-*', '-*', '1-1-*', `2-${partMax}`],
  bound: [
    '-',
    '-',
    '+',
    '+',
    'id',
    'id',
    '(2',
    '(3-1',
    '(0-0',
    '(-',
    '(',
    `(${partMax}-${partMax}`,
  ],
  position: ['id', 'id', '0', '0', '$', '>'],
  length: ['0', '2', '5', '9', '20'],
  number: ['0', '1', '2', '10', '10', '-1', '-2', 'x', '4294967296'],
  trim: ['MAXLEN length', 'MAXLEN = number', 'MINID id', 'MAXLEN ~ 1000', 'LIMIT number', 'MINID'],
  countOption: ['COUNT number', 'COUNT 2', 'COUNT'],
  setIdOption: ['ENTRIESADDED number', 'MAXDELETEDID id', 'x'],
  readOption: ['COUNT number', 'COUNT 1', 'NOACK', 'BLOCK -1', 'BLOCK 0.5', 'GROUP group consumer'],
  group: ['g1', 'g1', 'g1', 'g2'],
  consumer: ['ann', 'bob', 'cy'],
  groupOption: ['MKSTREAM', 'ENTRIESREAD number'],
  subcommand: ['DESTROY', 'CREATECONSUMER', 'CREATECONSUMER', 'HELP', 'nothing'],
  idleOption: ['IDLE 0', 'IDLE 9999999'],
  minIdle: ['0', '0', '0', '0', '-1', '99999999', 'x'],
  claimOption: [
    'FORCE',
    'JUSTID',
    'RETRYCOUNT number',
    'LASTID id',
    'IDLE number',
    'TIME -1',
    'TIME',
  ],
  autoOption: ['COUNT number', 'COUNT 1', 'JUSTID'],
  infoOption: ['FULL', 'FULL COUNT number', 'COUNT'],
};

describe('commands on streams, compared with redis-server of conda-forge', () => {
  let real: RealRedis | undefined;

  before(async function () {
    const program = findServer('redis-8');
    if (program === undefined) this.skip();
    real = await RealRedis.start([], program);
  });

  after(() => {
    real?.close();
  });

  for (const version of [2, 3] as const)
    it(`give the same replies in RESP${version}`, async function () {
      this.timeout(300_000);
      for (let seed = 0; seed < cases(4); seed++)
        await expectSameReplies(real, {
          seed: 2 * seed + version,
          count: 800,
          version,
          commands,
          words,
          mask: maskStreamReply,
        });
    });
});
