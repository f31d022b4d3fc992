import { expect } from 'chai';
import type { OperationMessage } from '../../../proto/messages.js';
import { QuorateClient } from '../../../src/client/index.js';
import { withLoad, type StepPosition } from '../support/background-load.js';
import { bytes, text, withCluster, type Fixture } from '../support/fixture.js';
import { ended, expectNoOthers, migrate, prefixOf, Writing } from '../support/migrating.js';
import { chooseSize } from '../../support/cases.js';

/** Runs `work` while a client reads keys that no client writes, one at a time. */
async function whileReading(
  { cluster }: Fixture,
  expected: ReadonlyMap<string, string>,
  work: () => Promise<void>,
): Promise<void> {
  const client = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 45_000 });
  const records = [...expected];
  const read = async ({ turn }: StepPosition): Promise<void> => {
    const [key, value] = records[(turn * 7919) % records.length] ?? ['', ''];
    const { kv } = await client.get({ key: bytes(key) });
    if (text(kv?.value) !== value) throw new Error(`${key} is wrong at read ${turn}`);
  };
  await withLoad({ perSecond: chooseSize({ small: 25, full: 500 }) }, read, async (reading) => {
    await reading.waitForSteps(1, 60_000);
    await work();
    await reading.waitForSteps(1, 60_000);
  }).finally(() => client.close());
}

/** Writes the records in transactions of at most 1,000 records and 1 MiB. */
async function load(client: QuorateClient, all: ReadonlyMap<string, string>): Promise<void> {
  let puts: OperationMessage[] = [];
  let size = 0;
  const flush = async (): Promise<void> => {
    if (puts.length > 0) await client.txn({ then: puts });
    puts = [];
    size = 0;
  };
  for (const [key, value] of all) {
    if (puts.length >= 1000 || size + value.length > 1024 * 1024) await flush();
    puts.push({ put: { key: bytes(key), value: bytes(value) } });
    size += value.length;
  }
  await flush();
}

/** Asserts that a scan of the prefix returns exactly the expected records. */
async function expectAll(
  client: QuorateClient,
  prefix: string,
  expected: ReadonlyMap<string, string>,
): Promise<void> {
  const wrong: string[] = [];
  let found = 0;
  for await (const { kvs = [] } of client.scan({ prefix: bytes(prefix) }))
    for (const { key, value } of kvs) {
      found++;
      if (text(value) !== expected.get(text(key) ?? '')) wrong.push(text(key) ?? '');
    }
  expect(wrong).to.deep.equal([]);
  expect(found).to.equal(expected.size);
}

/** The documented maximum sizes take more than a minute, so they run only with `FULL_SIZES=1`. */
const sizes = chooseSize({
  small: [{ records: 18, size: 1_000_000 }],
  full: [
    { records: 100, size: 1_000_000 },
    { records: 200_000, size: 20 },
  ],
});

describe('a hash slot with a large amount of data', function () {
  this.timeout(300_000);

  for (const { records, size } of sizes)
    it(`R70: migrates to another shard during reads and writes when it holds ${records} values of ${size} bytes`, () =>
      withCluster({ shards: 2 }, async (fixture) => {
        const { client } = fixture;
        const prefix = prefixOf(100);
        const filled = new Map<string, string>();
        for (let n = 0; n < records; n++) filled.set(`${prefix}/${n}`, `${n} `.padEnd(size, 'v'));
        await load(client, filled);
        const writing = new Writing(fixture, { workers: 4, prefix: `${prefix}-` });
        await writing.stopAfter(() =>
          whileReading(fixture, filled, async () => {
            const id = await migrate(client, { source: 1, target: 2, first: 100, last: 100 });
            expect(await ended(fixture, id)).to.include({ state: 'done', moved: 1, reason: '' });
          }),
        );
        await expectAll(client, `${prefix}/`, filled);
        await expectAll(client, `${prefix}-`, writing.expected);
        await expectNoOthers(fixture, [...filled.keys(), ...writing.expected.keys()]);
      }));
});
