import { expect } from 'chai';
import { encodeReply, type Reply } from '../../../src/resp/protocol/reply.js';
import { decodeReply } from '../../../src/resp/protocol/reply-reader.js';
import { TransactionKeyspace } from '../../../src/shard/values/keyspace.js';
import { buildTestJob } from '../support/test-job.js';

const key = Buffer.from('k');
const wordsOf = (line: string): Buffer[] => line.split(' ').map((word) => Buffer.from(word));

/** Executes commands on one key that holds a string, and returns their replies. */
async function replies(value: Buffer, ...lines: readonly string[]): Promise<readonly Reply[]> {
  const work = buildTestJob({ commands: lines.map(wordsOf), version: 2 });
  const found = [[key, { value, expiresAtMs: 0 }]] as const;
  return work.job.execute(new TransactionKeyspace({ nowMs: 1, random: () => 0, found }));
}

async function messageOf(work: Promise<unknown>): Promise<string> {
  return work.then(
    () => 'done',
    (error: unknown) => String(error),
  );
}

describe('Redis commands on one hash slot that execute together as a batch', () => {
  it("see each other's writes, and a rejected command does not affect the others", async () => {
    const [first, refused, last] = await replies(Buffer.from('1'), 'INCR k', 'LPOP k', 'GET k');
    expect(first).to.deep.equal({ kind: 'integer', value: 2n });
    expect(refused)
      .to.have.property('text')
      .that.matches(/^WRONGTYPE /);
    expect(last).to.deep.equal({ kind: 'bulk', value: Buffer.from('2') });
  });

  it('are rolled back together when a value or the reply becomes too large', async () => {
    const mebibyte = Buffer.alloc(1024 * 1024);
    expect(await messageOf(replies(mebibyte, 'INCR k', 'SETRANGE k 40000000 x'))).to.contain(
      'size of a value',
    );
    const gets = `MGET${' k'.repeat(50)}`;
    expect(await messageOf(replies(mebibyte, gets))).to.match(/size of the replies.*read less/);
  });
});

describe('a Redis reply that is relayed from another node', () => {
  it('is unchanged by encoding and decoding, in RESP2 and RESP3', () => {
    const items: readonly Reply[] = [
      { kind: 'integer', value: -1n },
      { kind: 'bulk', value: Buffer.from('a\r\nb') },
      { kind: 'nil' },
      { kind: 'error', text: 'ERR no' },
      { kind: 'status', text: 'OK' },
    ];
    for (const version of [2, 3] as const) {
      const bytes = encodeReply({ kind: 'array', items }, version);
      expect(decodeReply({ kind: 'encoded', bytes })).to.deep.equal({ kind: 'array', items });
    }
  });
});
