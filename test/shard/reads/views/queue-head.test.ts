/**
 * Counts the tombstones that the reads of a queue can meet in RocksDB. Every delete is sampled here, so
 * the sample is an exact list of the tombstones, and a segment has eight of them.
 */
import { expect } from 'chai';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { MiB } from '../../../../src/runtime/bytes.js';
import type { ViewQuery } from '../../../../src/shard/reads/views/shard-view.js';
import { prefixInterval } from '../../../../src/slots/key-interval.js';
import { RocksEngine } from '../../../../storage/index.js';
import { IndexedShard, readView } from '../../indexing/indexed-shard.js';
import { bytes, put, remove, text, write } from '../../support/command-texts.js';
import { Replica } from '../../support/replica.js';

const tombstonesPerSegment = 8;
const layouts = [
  { name: 'with a hash tag', prefix: '{jobs}/', keyPrefix: '{jobs}/', usesIndex: false },
  { name: 'in the key index', prefix: 'jobs/', keyPrefix: 'jobs/', usesIndex: true },
  { name: 'in a merge of slots', prefix: 'jobs/', keyPrefix: 'jobs/{a}', usesIndex: false },
];

for (const { name, prefix, keyPrefix, usesIndex } of layouts)
  describe(`the head of a queue ${name}`, () => {
    const toKey = (n: number): string => `${keyPrefix}${1000 + n}`;
    let directory: string;
    let engine: RocksEngine;
    let shard: IndexedShard;
    /** Holds the number of tombstones within the bounds of each iterator that was opened. */
    let tombstones: number[];

    /** Reads a view after a write, which the view must keep out of its engine snapshots. */
    async function readRange(query: Partial<ViewQuery>): Promise<readonly string[]> {
      const view = await shard.open({ range: prefixInterval(bytes(prefix)), ...query });
      await shard.put(['bystander']);
      return (await readView(view)).map((pair) => pair.replace('=v', ''));
    }

    async function scan(): Promise<readonly string[]> {
      const keys: string[] = [];
      for (let cursor: Uint8Array | undefined; ;) {
        const page = await shard.served.page({ prefix: bytes(prefix), cursor });
        keys.push(...page.kvs.map(({ key }) => text(key)));
        if (page.done) return keys.sort();
        ({ cursor } = page);
      }
    }

    beforeEach(async () => {
      directory = mkdtempSync(join(tmpdir(), 'quorate-queue-head-'));
      engine = await RocksEngine.open({ directory, memoryBytesMax: 16 * MiB });
      const recordDelete = engine.tombstones.recordDelete.bind(engine.tombstones);
      engine.tombstones.recordDelete = (key) => recordDelete(key, 0);
      shard = new IndexedShard(Replica.fresh(engine));
      if (usesIndex) await shard.runIndexSteps();
      const finished = Array.from({ length: 100 }, (_, n) => toKey(n));
      await shard.put([...finished, toKey(100), 'bystander']);
      await shard.replica.write(finished.map((key) => write(remove(key))));
      tombstones = [];
      const open = engine.openNativeIterator.bind(engine);
      engine.openNativeIterator = (range, ...rest) => {
        // The values of an index are read by seeks to existing keys, with an iterator of a sentinel.
        const isForLookups = usesIndex && range.start.length < shard.machine.prefix.length;
        if (!isForLookups) tombstones.push(engine.tombstones.listKeys(range).length);
        return open(range, ...rest);
      };
    });

    afterEach(async () => {
      await engine.close();
      rmSync(directory, { recursive: true });
    });

    for (const [reader, read] of Object.entries({
      'a range': () => readRange({ limit: 1 }),
      'a reverse range': () => readRange({ reverse: true }),
      'a scan': scan,
    }))
      it(`D577, D578: lets ${reader} skip each finished job once, in segments`, async () => {
        expect(await read()).to.eql([toKey(100)]);
        expect(Math.max(...tombstones)).to.equal(tombstonesPerSegment);
        for (let n = 100; n < 105; n++) {
          await shard.replica.write([write(put(toKey(n + 1), 'v')), write(remove(toKey(n)))]);
          tombstones = [];
          expect(await read()).to.eql([toKey(n + 1)]);
          expect(tombstones.reduce((sum, count) => sum + count, 0)).to.be.at.most(1);
        }
      });

    it('D577: reads no further than the limit, and seeks past the jobs after one that is stuck', async () => {
      expect(await readRange({ reverse: true, limit: 1 })).to.eql([toKey(100)]);
      expect(tombstones.filter((count) => count > 0)).to.have.length(1);
      await shard.put([`${keyPrefix}0`]);
      expect(await readRange({})).to.have.length(2);
      tombstones = [];
      for (const reverse of [false, true]) expect(await readRange({ reverse })).to.have.length(2);
      expect(Math.max(...tombstones)).to.equal(0);
    });

    it('D576: shows a finished job that returns by a put or in a Raft snapshot', async () => {
      await readRange({});
      await shard.put([toKey(70)]);
      expect(await readRange({})).to.eql([70, 100].map(toKey));
      await shard.installSnapshot([write(put(toKey(30), 'v'))]);
      expect(await readRange({})).to.eql([30, 70, 100].map(toKey));
    });
  });
