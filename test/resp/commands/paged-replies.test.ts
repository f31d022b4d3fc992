import { Readable } from 'node:stream';
import { expect } from 'chai';
import { findCommand } from '../../../src/resp/commands/command-table.js';
import { buildPagedReply } from '../../../src/resp/commands/support/paged-reply.js';
import {
  array,
  bulk,
  double,
  encodeReply,
  type AggregateReply,
  type Reply,
} from '../../../src/resp/protocol/reply.js';
import { Call } from '../../../src/shard/base/call.js';
import { readBytesPerJobMax } from '../../../src/shard/values/stored-elements.js';
import { nonYieldingMeter } from '../../../src/shard/values/work-meter.js';
import { countPagePairs } from '../../shard/support/page-counter.js';
import { run } from '../../shard/support/redis-commands.js';
import { ServedShard } from '../../shard/support/served-shard.js';
import { parse, type RedisValue } from '../../support/redis-client.js';
import { buildTestJob } from '../support/test-job.js';

const listMembers = (from: number, length: number): string[] =>
  Array.from({ length }, (_, n) => `m${1000 + from + n}`);

describe('a reply that is built page by page', () => {
  const shapes: readonly ((page: readonly string[]) => AggregateReply)[] = [
    (page) => array(page.map((each) => array([bulk(each)]))),
    (page) => ({ kind: 'set', items: page.map(bulk) }),
    (page) => ({ kind: 'map', entries: page.map((each) => [bulk(each), bulk('v')]) }),
    (page) => ({ kind: 'pairs', entries: page.map((each) => [bulk(each), double(1.5)]) }),
  ];

  it('equals the reply to all elements at once, in RESP2, in RESP3 and in a script', async () => {
    for (const toReply of shapes)
      for (const pages of [[], [['a']], [[], ['a', ''], [], ['b'.repeat(2000)], ['c']]])
        for (const version of [2, 3, undefined] as const) {
          const read = { stored: undefined, pages: Readable.from(pages), toReply };
          const reply = await buildPagedReply(nonYieldingMeter, version, read);
          const whole = toReply(pages.flat());
          if (version === undefined) expect(reply).to.deep.equal(whole);
          else expect(encodeReply(reply, version)).to.deep.equal(encodeReply(whole, version));
        }
  });
});

describe('reads of large collections', function () {
  this.timeout(60_000);
  let served: ServedShard;

  before(async () => {
    served = ServedShard.leading();
    await run(served, `sadd {s}a ${listMembers(0, 1500).join(' ')}`);
    await run(served, `sadd {s}b ${listMembers(700, 1500).join(' ')}`);
  });

  /** Runs a transaction that has only `roomBytes` left of its read limit, and returns its last reply. */
  async function runWithRoom(
    roomBytes: number,
    ...lines: string[]
  ): Promise<RedisValue | undefined> {
    const commands = lines.map((line) => line.split(' ').map((word) => Buffer.from(word)));
    const { job } = buildTestJob({ commands, version: 2 });
    const execute: typeof job.execute = (keyspace) => {
      keyspace
        .find(Buffer.from('{s}a'), 'set')
        ?.stored?.chargeRetained(readBytesPerJobMax - roomBytes);
      return job.execute(keyspace);
    };
    const reply = (await served.shard.execute({ ...job, execute }, new Call())).at(-1);
    return reply && parse(encodeReply(reply, 2).toString('latin1'), 0)?.value;
  }

  it('D423: are charged their encoded size after the first page', async () => {
    const bytes = 500 * (5 + 64) + 1000 * '$5\r\nm1000\r\n'.length;
    expect(await runWithRoom(bytes, 'smembers {s}a')).to.have.length(1500);
    expect(await runWithRoom(bytes - 1, 'smembers {s}a').catch(String)).to.contain('read fewer');
  });

  it('D423: are charged for the empty fields of a stream entry', async () => {
    await runWithRoom(readBytesPerJobMax, 'scard {s}a', `xadd {s}x 1-1${' '.repeat(2000)}`);
    const lines = ['scard {s}a', 'xrange {s}x - +'];
    expect(await runWithRoom(20_000, ...lines)).to.have.length(1);
    expect(await runWithRoom(10_000, ...lines).catch(String)).to.contain('read fewer');
  });

  for (const line of ['hkeys {t}hash', 'sdiff {t}all {t}most', 'sunion {t}most {t}all'])
    it(`do not keep a whole page in memory for a small part of it: ${line}`, async () => {
      const page = Buffer.alloc(65_536, 'abc');
      const toWords = (text: string): Buffer[] => text.split(' ').map((word) => Buffer.from(word));
      const names = [0, 1, 2].map((at) => page.subarray(at, at + 1));
      const commands = [
        [...toWords('hset {t}hash'), page.subarray(2, 3), page.subarray(3, 9)],
        [...toWords('sadd {t}all'), ...names],
        toWords('sadd {t}most a b'),
      ];
      const command = findCommand(toWords(line)[0]);
      const { job } = buildTestJob({ commands, version: 2 });
      let last: Reply | undefined;
      const execute: typeof job.execute = async (keyspace) => {
        const replies = await job.execute(keyspace);
        if (command?.kind !== 'slot') throw new Error(`not a slot command: ${line}`);
        const reply = await command.execute(toWords(line).slice(1), keyspace);
        if (reply.kind === 'array' || reply.kind === 'set') last = reply.items.at(-1);
        return replies;
      };
      await ServedShard.leading().shard.execute({ ...job, execute }, new Call());
      expect(last).to.deep.equal(bulk('c'));
      expect(last?.kind === 'bulk' && last.value.buffer === page.buffer).to.equal(false);
    });

  for (const name of ['sintercard', 'zintercard'])
    it(`stop at the LIMIT of ${name.toUpperCase()}`, async () => {
      const takeCount = countPagePairs(served.replica.engine);
      expect(await run(served, `${name} 2 {s}a {s}b limit 1`)).to.equal(':1');
      expect(takeCount()).to.be.below(1200);
      expect(await run(served, `${name} 2 {s}a {s}b`)).to.equal(':800');
    });

  it("intersect, subtract and unite stored sets together with a transaction's changes", async () => {
    const sort = async (...lines: string[]): Promise<string[]> =>
      String(await runWithRoom(readBytesPerJobMax, ...lines))
        .split(',')
        .sort();
    expect(await sort('sadd {s}b m1699', 'srem {s}b m2499', 'sinter {s}a {s}b')).to.deep.equal(
      listMembers(699, 800),
    );
    expect(await sort('srem {s}b m1699', 'sadd {s}b m2499', 'sdiff {s}a {s}b')).to.deep.equal(
      listMembers(0, 700),
    );
    expect(await sort('sunion {s}a {s}b')).to.deep.equal(listMembers(0, 2200));
  });
});
