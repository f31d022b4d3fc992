import { expect } from 'chai';
import { groupId, replicaId } from '../../../raft/index.js';
import { collectionIdBytes } from '../../../src/shard/values/element-codec.js';
import { ListValue } from '../../../src/shard/values/list-value.js';
import { SetValue } from '../../../src/shard/values/set-value.js';
import { SortedSetValue } from '../../../src/shard/values/sorted-set-value.js';
import { ElementReader } from '../../../src/shard/values/stored-elements.js';
import type { CollectionMetadata } from '../../../src/shard/values/value.js';
import { instanceRange, MemoryEngine, replicaPrefix } from '../../../storage/index.js';
import { TransactionKeyspace } from '../../../src/shard/values/keyspace.js';
import { jobBudget } from '../../../src/config/job-budget.js';
import { buildTestJob } from '../../resp/support/test-job.js';

/** The engine has none of the elements, so only the size in the metadata can exceed a limit. */
function describeCollection(size: number): CollectionMetadata & { readonly reader: ElementReader } {
  const prefix = replicaPrefix(groupId(1), replicaId(1));
  const slotInstance = { slot: 7, instance: 0 };
  const view = new MemoryEngine().openSnapshot(instanceRange(prefix, slotInstance));
  const reader = new ElementReader({
    view,
    prefix,
    slotInstance,
    yieldToLoop: () => new Promise(setImmediate),
  });
  const elements = reader.openElements(Buffer.alloc(collectionIdBytes));
  return { elements, size, byteLength: 8 * size, first: 0, reader };
}

/** A read that passes the limits finds that the elements are missing, and ends with this error. */
const foundNoElements = 'but its records hold 0';

describe('a read of a collection with a million elements', () => {
  const size = 1_000_000;

  it('is rejected before its first page if it needs all of them', async () => {
    const reads = [
      SetValue.open(describeCollection(size)).members(),
      SortedSetValue.open(describeCollection(size)).select({}),
      ListValue.open(describeCollection(size)).slice(0, size),
    ];
    for (const outcome of await Promise.all(reads.map((read) => read.then(String, String))))
      expect(outcome).to.contain('more than 41943040 bytes');
  });

  it('is not rejected if it may need few of them', async () => {
    const set = SortedSetValue.open(describeCollection(size));
    const from = { score: 5, member: Buffer.alloc(0), isAfter: false };
    for (const selection of [{ count: 10 }, { offset: size - 10 }])
      expect(await set.select(selection).catch(String)).to.contain(foundNoElements);
    expect(await set.select({ from })).to.deep.equal([]);
  });
});

describe('a command on a large collection', () => {
  const classes = { list: ListValue, set: SetValue, zset: SortedSetValue };

  /** Runs a command whose keys are named after their types, and returns its error or 'done'. */
  function run(line: string, size: number, byteLength = 8 * size): Promise<string> {
    const metadata = { ...describeCollection(size), byteLength };
    const found = Object.entries(classes).map(
      ([name, type]) =>
        [Buffer.from(name), { value: type.open(metadata), expiresAtMs: 0 }] as const,
    );
    const keyspace = new TransactionKeyspace({
      nowMs: 1,
      found: [...found, [Buffer.from('to'), undefined]],
      random: () => 0,
      work: metadata.reader,
    });
    const commands = [line.split(' ').map((word) => Buffer.from(word))];
    const { job } = buildTestJob({ commands, version: 2 });
    return job.execute(keyspace).then(() => 'done', String);
  }

  for (const line of [
    'LTRIM list 300000 -1',
    'LPOP list 250001',
    'SORT list STORE to',
    'COPY set to',
    'SPOP set 250001',
    'SUNIONSTORE to set',
    'ZUNIONSTORE to 1 zset',
    'ZRANGESTORE to zset 0 -1',
    'ZREMRANGEBYRANK zset 0 250000',
    'ZPOPMAX zset 250001',
  ])
    it(`is refused before its first read if it exceeds the budget: ${line}`, async () => {
      expect(await run(line, 600_000)).to.contain('may use 250000 records');
    });

  for (const line of ['SUNION set', 'SMEMBERS set', 'LRANGE list 1 -1', 'ZRANGE zset 1 -1'])
    it(`is refused before its first read if its reply cannot fit: ${line}`, async () => {
      expect(await run(line, 8_000_000)).to.contain('more than 41943040 bytes');
    });

  it('may read all that it may write (D281)', async () => {
    const { records, bytes } = jobBudget;
    expect(await run('COPY set to', records, bytes)).to.contain(foundNoElements);
    expect(await run('SMEMBERS set', records, bytes)).to.contain('more than 41943040 bytes');
  });
});
