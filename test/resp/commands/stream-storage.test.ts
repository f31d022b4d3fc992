import { crc32 } from 'node:zlib';
import { expect } from 'chai';
import { Random } from '../../../raft/random.js';
import { KvError } from '../../../src/runtime/errors.js';
import { encodeReply } from '../../../src/resp/protocol/reply.js';
import { Call } from '../../../src/shard/base/call.js';
import { slotOf } from '../../../src/slots/slot.js';
import { ServedShard } from '../../shard/support/served-shard.js';
import { cases } from '../../support/cases.js';
import { parse, type RedisValue } from '../../support/redis-client.js';
import { MemoryRedis } from '../support/memory-redis.js';
import { buildTestJob } from '../support/test-job.js';

const range = (first: number, last: number): number[] =>
  Array.from({ length: last - first + 1 }, (_, at) => first + at);
const entry = (ms: number): RedisValue => [`${ms}-0`, ['f', 'v']];

describe('a stream', function () {
  this.timeout(60_000);
  let served: ServedShard;
  beforeEach(() => {
    served = ServedShard.leading();
  });

  /** Executes the commands as one transaction, and returns their replies or that of its failure. */
  async function run(commands: readonly string[]): Promise<readonly RedisValue[]> {
    const argvs = commands.map((text) => text.split(' ').map((word) => Buffer.from(word)));
    const { job } = buildTestJob({ commands: argvs, version: 2 });
    try {
      const [replies] = await Promise.all([served.shard.execute(job, new Call()), served.settle()]);
      return replies.map(
        (each) => parse(encodeReply(each, 2).toString('latin1'), 0)?.value ?? null,
      );
    } catch (error) {
      if (error instanceof KvError) return [`-${error.message}`];
      throw error;
    }
  }
  const ask = async (command: string): Promise<RedisValue> => (await run([command]))[0] ?? null;
  const askList = async (command: string): Promise<readonly RedisValue[]> =>
    [await ask(command)].flat();
  const storedBytes = (): number =>
    served.replica.machine.slotState(slotOf(Buffer.from('s'))).bytes;

  async function fill(length: number): Promise<void> {
    for (let first = 1; first <= length; first += 5000)
      await run(range(first, Math.min(length, first + 4999)).map((ms) => `XADD s ${ms} f v`));
  }

  it('exists without entries, and has a type, an encoding, a size and an expiry', async () => {
    const replies = await run(['XADD s MAXLEN 0 7 f v', 'PEXPIRE s 100', 'RENAME s {s}2']);
    expect(replies).to.deep.equal(['7-0', 1, 'OK']);
    expect(await run(['TYPE {s}2', 'OBJECT ENCODING {s}2', 'XLEN {s}2'])).to.deep.equal([
      'stream',
      'stream',
      0,
    ]);
    expect(await ask('MEMORY USAGE {s}2')).to.be.above(0);
    await served.pass(200);
    expect(await ask('EXISTS {s}2')).to.equal(0);
  });

  it('never gets a lower id when the clock goes back', async () => {
    const redis = new MemoryRedis(true);
    expect(await redis.ask('XADD s * f v')).to.equal(`${redis.nowMs}-0`);
    redis.nowMs -= 5000;
    expect(await redis.ask('XADD s MAXLEN 0 * f v')).to.equal(`${redis.nowMs + 5000}-1`);
    expect(await redis.ask('XADD s * f v')).to.equal(`${redis.nowMs + 5000}-2`);
  });

  it('is trimmed in blocks by ~, which are shorter for large entries', async () => {
    await fill(350);
    const trims = ['MAXLEN ~ 251', 'MAXLEN ~ 0 LIMIT 199', 'MINID ~ 290', 'MINID ~ 999'];
    expect(await run(trims.map((trim) => `XTRIM s ${trim}`))).to.deep.equal([0, 100, 100, 150]);
    await run(range(1, 9).map(() => `XADD s MAXLEN ~ 3 * f ${'x'.repeat(70_000)}`));
    expect(await ask('XLEN s')).to.equal(3);
  });

  it('keeps less than 4 KiB beyond the length that ~ asks for', async () => {
    const add = `XADD s MAXLEN ~ 10 * f ${'x'.repeat(200)}`;
    const replies = await run(range(1, 150).flatMap(() => [add, 'XLEN s']));
    expect(Math.max(...replies.filter((each) => typeof each === 'number'))).to.be.within(25, 30);
  });

  it('D131: is trimmed by more entries than one commit can delete, and frees them later', async () => {
    await fill(15_000);
    const fullBytes = storedBytes();
    expect(await run(['XTRIM s MINID 10501', 'XTRIM s MAXLEN 3000'])).to.deep.equal([10_500, 1500]);
    expect(
      await run(['XLEN s', 'XRANGE s - + COUNT 1', 'XREVRANGE s 12001 -', 'XDEL s 9000']),
    ).to.deep.equal([3000, [entry(12_001)], [entry(12_001)], 0]);
    const trimmedBytes = storedBytes();
    await run(range(15_001, 15_100).map((ms) => `XADD s ${ms} f v`));
    expect(storedBytes()).to.be.below(trimmedBytes);
    for (let n = 0; n < 12; n++) await ask('XTRIM s MAXLEN 3000');
    expect(storedBytes()).to.be.below(fullBytes * 0.21);
  });

  it('D131: does not show trimmed entries again after XSETID has lowered its last id', async () => {
    await fill(3000);
    // The group's pending entries keep the stream from being rewritten.
    await run(['XGROUP CREATE s g 0', 'XREADGROUP GROUP g c STREAMS s >']);
    await run(['XTRIM s MAXLEN 0', 'XSETID s 0', 'XADD s 1900 f v', 'XADD s 2900 f v']);
    for (let n = 0; n < 3; n++) {
      expect(await ask('XRANGE s - +')).to.deep.equal([entry(1900), entry(2900)]);
      await ask('XTRIM s MAXLEN 9');
    }
  });

  it('D131: keeps entries that reuse trimmed ids after XDEL has emptied it', async () => {
    await fill(6000);
    await ask('XTRIM s MAXLEN 2500');
    await run([
      `XDEL s ${range(3501, 6000).join(' ')}`,
      'XSETID s 6000 MAXDELETEDID 1',
      'XSETID s 1500',
      'XADD s 1501 f v',
      'XADD s 3000 f v',
    ]);
    for (let n = 0; n < 3; n++) await ask('XTRIM s MAXLEN 100');
    expect(await ask('XRANGE s - +')).to.deep.equal([entry(1501), entry(3000)]);
  });

  for (const [length, kept] of [
    [3100, 2050],
    [2900, 1800],
  ] as const)
    it(`is trimmed to ${kept} entries in one transaction with many others`, async () => {
      await fill(length);
      for (const n of range(1, 11)) await ask(`COPY s {s}${n}`);
      const replies = await run(range(1, 11).map((n) => `XTRIM {s}${n} MAXLEN ${kept}`));
      expect(replies).to.deep.equal(range(1, 11).map(() => length - kept));
    });

  it('leaves its records to the garbage collector if a trim keeps few of them', async () => {
    await fill(3000);
    await run(['XGROUP CREATE s g 2998', 'XREADGROUP GROUP g c COUNT 1 STREAMS s >']);
    expect(await ask('XTRIM s MAXLEN 2')).to.equal(2998);
    for (let n = 0; n < 100 && storedBytes() > 1000; n++) await served.pass(1000);
    expect(storedBytes()).to.be.below(1000);
    expect(await run(['XREADGROUP GROUP g c STREAMS s s 0 >'])).to.deep.equal([
      [
        ['s', [entry(2999)]],
        ['s', [entry(3000)]],
      ],
    ]);
  });

  it('D131: loses a consumer or a group with more pending entries than one commit can delete', async () => {
    await fill(6002);
    const entriesBytes = storedBytes();
    await ask('XGROUP CREATE s g 0');
    for (let n = 0; n < 3; n++) await ask('XREADGROUP GROUP g ann STREAMS s >');
    await ask('XREADGROUP GROUP g bob STREAMS s >');
    expect(await ask('XGROUP DELCONSUMER s g ann')).to.equal(6000);
    const claims = [
      'XACK s g 5000',
      'XCLAIM s g ann 0 5001 JUSTID',
      'XCLAIM s g ann 0 5002 FORCE JUSTID',
    ];
    expect(await run(claims)).to.deep.equal([0, [], ['5002-0']]);
    for (let n = 0; n < 13; n++) {
      expect(await ask('XPENDING s g')).to.deep.equal([
        3,
        '5002-0',
        '6002-0',
        [
          ['ann', '1'],
          ['bob', '2'],
        ],
      ]);
      expect(await askList('XPENDING s g - + 10')).to.have.length(3);
      await ask('XTRIM s MAXLEN 9999');
    }
    expect(storedBytes()).to.be.below(entriesBytes + 1000);
    await ask('XGROUP SETID s g 0');
    for (let n = 0; n < 3; n++) await ask('XREADGROUP GROUP g ann STREAMS s >');
    expect(
      await run([
        'XGROUP DESTROY s g',
        'XGROUP CREATE s g 0',
        'XINFO CONSUMERS s g',
        'XACK s g 5000',
      ]),
    ).to.deep.equal([1, 'OK', [], 0]);
  });

  it('hands out a large backlog in parts, whatever COUNT asks for', async () => {
    await fill(2500);
    await ask('XGROUP CREATE s g 0');
    await ask('XREADGROUP GROUP g ann COUNT 9223372036854775807 STREAMS s >');
    expect((await askList('XPENDING s g'))[0]).to.equal(2000);
    await ask('XREADGROUP GROUP g ann STREAMS s >');
    expect((await askList('XAUTOCLAIM s g bob 0 - COUNT 1000000 JUSTID'))[0]).to.equal('2001-0');
    for (const ms of range(1, 9)) await ask(`XADD {s}big ${ms} f ${'x'.repeat(1_000_000)}`);
    expect((await askList('XREAD STREAMS {s}big 0')).flat()[1]).to.have.length(5);
    expect(await ask('XRANGE {s}big - +')).to.have.length(9);
  });

  it('names the limits of groups and consumers', async () => {
    const long = 'n'.repeat(513);
    for (const first of [1, 5001])
      await run(range(first, first + 4999).map((n) => `XGROUP CREATE s ${n} 0 MKSTREAM`));
    expect(await ask('XGROUP CREATE s more 0')).to.equal(
      '-ERR the limit is 10000 groups per stream',
    );
    for (const command of [`XGROUP CREATE s ${long} 0`, `XREADGROUP GROUP 1 ${long} STREAMS s 0`])
      expect(await ask(command)).to.match(/^-ERR the limit is 512 bytes/);
  });

  it('gives the same replies whether commands run one by one or share a commit', async () => {
    const random = new Random(29);
    const id = (): string => `1-${random.nextInt(80)}`;
    const consumer = (): string => `c${random.nextInt(3)}`;
    const choices = [
      () => 'XADD s 1-* f v',
      () => 'XADD s MAXLEN 45 1-* f v',
      () => 'XADD s 1-* f v',
      () => `XDEL s ${id()} ${id()}`,
      () => `XRANGE s ${id()} +`,
      () => `XREVRANGE s ${id()} - COUNT ${random.nextInt(40)}`,
      () => `XREADGROUP GROUP g ${consumer()} COUNT 3 STREAMS s s > ${id()}`,
      () => `XACK s g ${id()} ${id()}`,
      () => `XAUTOCLAIM s g ${consumer()} 0 ${id()} COUNT 2`,
      () => (random.nextInt(8) === 0 ? `XGROUP DELCONSUMER s g ${consumer()}` : 'XPENDING s g'),
    ];
    for (let round = 0; round < cases(10); round++) {
      const model = new MemoryRedis();
      for (let commands = ['DEL s', 'XGROUP CREATE s g 0 MKSTREAM'], n = 0; n < 20; n++) {
        const replies = await run(commands);
        for (const [at, command] of commands.entries())
          if (n > 0)
            expect(replies[at], `round ${round}: ${command}`).to.deep.equal(
              await model.ask(command),
            );
          else await model.ask(command);
        commands = range(0, random.nextInt(30)).map(
          () => choices[random.nextInt(choices.length)]?.() ?? '',
        );
      }
    }
  });
});

describe("RESTORE of a stream in Quorate's own format", () => {
  const redis = new MemoryRedis(true);
  const restore = async (payload: Buffer): Promise<string> =>
    String(
      await redis.send([
        ...['RESTORE', 'copy', '0'].map((word) => Buffer.from(word)),
        payload,
        Buffer.from('REPLACE'),
      ]),
    );
  // An earlier release has dumped this payload after the commands below.
  const payload = Buffer.from(
    'c3RyZWFtIFAAAAAAAAIAAAAAAAAAAQAAAAAAAAAAAAAAAAAAAAQAAAAAAAAAAAAAAAAAAAAEAAAAAAAAAAAAAAAAAAAABAAAAAAAAQAAAAAAAAAAAAAAAhcBAAAAAAAAAAAAAAAAAAEAAAAAAAAAAAQBZgF2FwEAAAAAAAAAAAAAAAAAAwAAAAAAAAAABAFmAXYCAmc6AAAAAAABAAAAAAAAAAIAAAAAAAAAAAAAAAAAAAACAAAAAAABAAAAAAACAAAAAAAAAAEAAAAAAAAAAAkDAAAAAAABAWMiAAAAAAACAYvP5WgAAAAAAAACAAAAAAAAAAEAAAAAAAAAABgDAAAAAAABAgAAAAAAAAABAAAAAAAAAAAVAAAAAAACAYvP5WgAAAAAAAAAAAFjGAMAAAAAAAECAAAAAAAAAAIAAAAAAAAAABUAAAAAAAIBi8/laAAAAAAAAAAAAWMeAwAAAAAAAQMAAAAAAAIAAAAAAAAAAQAAAAAAAAAAAB4DAAAAAAABAwAAAAAAAgAAAAAAAAACAAAAAAAAAAAAc0luTw==',
    'base64',
  );

  before(async () => {
    for (const ms of range(1, 4)) await redis.ask(`XADD s ${ms} f v`);
    for (const command of [
      'XGROUP CREATE s g 0',
      'XREADGROUP GROUP g c COUNT 2 STREAMS s >',
      'XDEL s 2 4',
    ])
      await redis.ask(command);
  });

  it('keeps its entries, counters, groups and pending entries', async () => {
    expect(await restore(payload)).to.equal('+OK\r\n');
    expect(await redis.ask('XINFO STREAM copy FULL')).to.deep.equal(
      await redis.ask('XINFO STREAM s FULL'),
    );
  });

  it('rejects a forged payload, or else gives a stream that works', async () => {
    let rejected = 0;
    for (let at = 'stream '.length; at < payload.length - 4; at++) {
      const forged = Buffer.from(payload);
      forged.writeUInt8(forged.readUInt8(at) ^ 1, at);
      forged.writeUInt32BE(crc32(forged.subarray(0, -4)), forged.length - 4);
      if ((await restore(forged)).startsWith('-ERR DUMP payload')) rejected++;
      else
        for (const command of [
          'XADD copy * f v',
          'XAUTOCLAIM copy g d 0 0',
          'XTRIM copy MAXLEN 1',
          'DUMP copy',
        ])
          await redis.ask(command);
    }
    expect(rejected).to.be.above(payload.length / 2);
  });
});
