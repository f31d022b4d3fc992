import { expect } from 'chai';
import fc from 'fast-check';
import {
  ReadLevel,
  type GetReply,
  type PutReply,
  type ScanReply,
} from '../../../proto/messages.js';
import { InsertSequence } from '../../../src/cli/bench/insert-sequence.js';
import {
  InsertGenerator,
  OperationGenerator,
  workloads,
  type BenchTarget,
} from '../../../src/cli/bench/workload.js';
import { KvError } from '../../../src/runtime/errors.js';

/** A fake client that records all requests. With `failing`, every insert of a new record fails. */
class Recorder {
  readonly read: number[] = [];
  readonly written: number[] = [];
  readonly scans: number[] = [];
  failing = false;
  readonly subject: BenchTarget;

  constructor(records: number) {
    const of = (key: Uint8Array): number => Number(Buffer.from(key).toString());
    this.subject = {
      formatKey: (record) => Buffer.from(String(record)),
      prefix: new Uint8Array(),
      valueBytes: 10,
      client: {
        get: ({ key }): Promise<GetReply> => {
          this.read.push(of(key));
          return Promise.resolve({ found: true });
        },
        put: ({ key, value }): Promise<PutReply> => {
          expect(value.byteLength).to.equal(10);
          this.written.push(of(key));
          return this.failing && of(key) >= records
            ? Promise.reject(new KvError('no', { code: 'KV_UNAVAILABLE', outcome: 'unknown' }))
            : Promise.resolve({ applied: true, revision: 1 });
        },
        scan: ({ limit = 0 }): AsyncGenerator<ScanReply> => {
          this.scans.push(limit);
          return pages();
        },
      },
    };
  }
}

async function* pages(): AsyncGenerator<ScanReply> {
  yield { done: true };
}

const reads = { level: ReadLevel.LINEARIZABLE, maxStalenessMs: 0 };

/** Creates a generator for workload D, which has the "latest" distribution. */
function createLatestGenerator(recorder: Recorder, records: number): OperationGenerator {
  const { d } = workloads;
  if (d === undefined) throw new Error('there is no workload d');
  return new OperationGenerator(recorder.subject, { workload: d, records, reads });
}

describe('the workloads of quorate bench', () => {
  for (const [name, workload] of Object.entries(workloads))
    it(`have YCSB's operation mix and access only existing records: ${name}`, async () => {
      const [records, operations] = [100, 4000];
      const recorder = new Recorder(records);
      const running = new OperationGenerator(recorder.subject, { workload, records, reads });
      const counts = new Map<string, number>();
      for (let n = 0; n < operations; n++) {
        const { kind, run } = running.next();
        counts.set(kind, (counts.get(kind) ?? 0) + 1);
        expect(await run({})).to.equal(true);
      }
      expect(workload.shares.reduce((sum, [, share]) => sum + share, 0)).to.equal(100);
      for (const [kind, share] of workload.shares)
        // The tolerance is ten standard deviations of the noisiest share, so one run in 10 ** 23
        // exceeds it.
        expect((counts.get(kind) ?? 0) / operations, kind).to.be.closeTo(share / 100, 0.08);
      const inserted = counts.get('insert') ?? 0;
      for (const record of recorder.read) expect(record).to.be.within(0, records + inserted - 1);
      for (const limit of recorder.scans) expect(limit).to.be.within(1, 100);
      expect(new Set(recorder.written.filter((record) => record >= records)).size).to.equal(
        inserted,
      );
    });

  it('prefer the newest records in "latest"', async () => {
    const [records, operations] = [1000, 3000];
    const recorder = new Recorder(records);
    const running = createLatestGenerator(recorder, records);
    let newestReads = 0;
    for (let n = 0; n < operations; n++) {
      const { kind, run } = running.next();
      await run({});
      const newest = recorder.written.at(-1) ?? records - 1;
      if (kind === 'read' && recorder.read.at(-1) === newest) newestReads += 1;
    }
    // The newest record gets 13 % of the reads, and a uniform distribution would give it 0.1 %. The
    // tolerance is ten standard deviations.
    expect(newestReads / recorder.read.length).to.be.closeTo(0.13, 0.065);
  });

  it('never read a record whose insert failed in "latest"', async () => {
    const recorder = new Recorder(10);
    const running = createLatestGenerator(recorder, 10);
    recorder.failing = true;
    let failures = 0;
    for (let n = 0; n < 3000; n++)
      await running
        .next()
        .run({})
        .catch((error: unknown) => {
          if (!(error instanceof KvError)) throw error;
          failures += 1;
        });
    expect(failures).to.be.greaterThan(0);
    expect(Math.max(...recorder.read)).to.equal(9);
  });

  it('load each record once, in order', async () => {
    const recorder = new Recorder(0);
    const loading = new InsertGenerator(recorder.subject);
    for (let n = 0; n < 50; n++) await loading.next().run({});
    expect(recorder.written).to.deep.equal(Array.from({ length: 50 }, (_, n) => n));
  });

  it('expose an inserted record to reads only after it and all earlier inserts have finished', () => {
    fc.assert(
      fc.property(fc.array(fc.boolean(), { minLength: 1 }), fc.nat(), (written, seed) => {
        const sequence = new InsertSequence(7);
        const open = written.map(() => sequence.beginInsert());
        const ended = new Set<number>();
        for (let n = 0; open.length > 0; n++) {
          const [record = 0] = open.splice((seed + n * 7919) % open.length, 1);
          sequence.finishInsert(record, written[record - 7] ?? false);
          ended.add(record);
          let expected = 7;
          while (ended.has(expected)) expected += 1;
          expect(sequence.acknowledged).to.equal(expected);
          expect(sequence.hasFailed(record)).to.equal(written[record - 7] === false);
        }
      }),
    );
  });
});
