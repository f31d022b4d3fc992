/**
 * Tests that every kind of call reports an error of RocksDB. A read that took an error for the end of
 * its range, or a lost write that nobody reported, would lose data silently.
 */
import { expect } from 'chai';
import { heldBytesMax } from '../../../storage/engine.js';
import { randomBytes } from 'node:crypto';
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { mock } from 'node:test';
import rocksdb, { type RocksBatch, type RocksIterator } from 'rocksdb';
import { EngineFailure, RocksEngine, StateDamaged } from '../../../storage/index.js';
import { createOpenError } from '../../../storage/rocks-errors.js';
import { waitUntil } from '../../api/client-port.js';
import { readSnapshotPairs } from '../../support/engine-pairs.js';
import { bytes, get, list, put } from './engine-contract.js';
import { listScan, listTask, writeTask } from './sample-tasks.js';

type Call = (engine: RocksEngine) => unknown;

const keys = Array.from({ length: 100 }, (_, n) => `k${100 + n}`);
const everything = { start: bytes('a'), end: bytes('z') };
const all = { ...everything, lengthMax: Infinity };
const onMainThread = { range: everything, bytes: 1 };

const rangeReads: Readonly<Record<string, Call>> = {
  'an iterator': (engine) => list(engine),
  'a reverse iterator': (engine) => list(engine, { reverse: true }),
  'a snapshot': (engine) => readSnapshotPairs(engine.openSnapshot(everything), everything),
  'a snapshot that holds iterators': async (engine) => {
    const view = engine.openSnapshot(everything);
    await engine.clear({ start: bytes('a'), end: bytes('b') });
    return readSnapshotPairs(view, everything);
  },
  'a reverse page': (engine) =>
    engine.openSnapshot(everything).page({ ...everything, reverse: true, lengthMax: 1000 }),
  'a scan': async (engine) => (await engine.openScan(everything)).run(listScan, all),
  'a task': (engine) => engine.runTask(listTask, [all], onMainThread),
};

describe('an error of RocksDB', () => {
  let base: string;
  let directory: string;
  let engine: RocksEngine;
  let failures: Error[];
  let damages: StateDamaged[];
  /** The prototypes of the binding's classes, which it does not export. */
  let binding: { readonly batch: RocksBatch; readonly iterator: RocksIterator };

  async function open(path = directory): Promise<void> {
    failures = [];
    const onFailure = (error: Error): number => failures.push(error);
    engine = await RocksEngine.open({ directory: path, memoryBytesMax: 16 << 20, onFailure });
    damages = [];
    engine.setDamageHandler((damage) => {
      damages.push(damage);
      return damage;
    });
  }

  function corruptTable(offset: number): void {
    for (const table of readdirSync(directory).filter((file) => file.endsWith('.sst'))) {
      const path = join(directory, table);
      writeFileSync(path, readFileSync(path).fill(0x55, offset, offset + 100));
    }
  }

  before(async () => {
    base = mkdtempSync(join(tmpdir(), 'quorate-failures-'));
    directory = join(base, 'copy');
    await open(join(base, 'intact'));
    // Random values do not compress, so the table has many blocks, and is about as large as they are.
    const pairs = keys.map((key) => [key, randomBytes(1000).toString('latin1')] as const);
    await put(engine, Object.fromEntries(pairs), true);
    await engine.close();
    // Opening the engine again moves its write-ahead log into a table.
    await open(join(base, 'intact'));
    const db = engine['db'];
    binding = {
      batch: Object.getPrototypeOf(db.batch()) as RocksBatch,
      iterator: Object.getPrototypeOf(db.iterator({})) as RocksIterator,
    };
    await engine.close();
  });
  beforeEach(() => {
    cpSync(join(base, 'intact'), directory, { recursive: true });
  });
  afterEach(async () => {
    mock.restoreAll();
    await engine.close();
    rmSync(directory, { recursive: true });
  });
  after(() => {
    rmSync(base, { recursive: true });
  });

  const attempt = async (call: Call): Promise<unknown> => {
    try {
      return await call(engine);
    } catch (error) {
      return error;
    }
  };

  /** Checks that the call fails, that the node is told once, and that the engine serves nothing more. */
  async function expectStop(call: Call, message: RegExp): Promise<void> {
    const error = await attempt(call);
    expect(error).to.be.instanceOf(EngineFailure).with.property('message').that.matches(message);
    expect(await attempt(() => get(engine, 'k100'))).to.equal(error);
    expect(await attempt(() => put(engine, { a: '1' }))).to.equal(error);
    expect(failures).to.deep.equal([error]);
  }

  /** Checks that the call fails, that the handler learns a key of it, and that the engine keeps working. */
  async function expectDamage(call: Call, message: RegExp): Promise<void> {
    const error = await attempt(call);
    expect(error).to.be.instanceOf(StateDamaged).with.property('message').that.matches(message);
    expect(damages).to.deep.equal([error]);
    expect(damages[0]?.key).to.be.instanceOf(Uint8Array);
    mock.restoreAll();
    await put(engine, { a: '1' }, true);
    expect(await get(engine, 'a')).to.equal('1');
    expect(failures).to.deep.equal([]);
  }

  for (const [name, read] of Object.entries(rangeReads)) {
    for (const [block, offset] of Object.entries({ first: 100, middle: 50_000, last: 100_000 }))
      it(`D634: fails only the read if ${name} meets a corrupt ${block} block`, async () => {
        corruptTable(offset);
        await open();
        await expectDamage(read, /Corruption/);
      });

    it(`stops the engine if ${name} gets an empty page before the end`, async () => {
      await open();
      mock.method(binding.iterator, '_nextvSync', () => ({ rows: [], finished: false }));
      await expectStop(read, /an empty page before its end/);
    });
  }

  it('D634: never continues an iterator or a scan behind a bad block', async () => {
    corruptTable(50_000);
    await open();
    const pages = engine.iterate({ ...everything, pageBytesMax: 2 ** 30 });
    const scan = await engine.openScan(everything, { usesThread: true });
    for (const read of [() => pages.next(), () => scan.run(listScan, all)])
      for (let n = 0; n < 2; n++) expect(await attempt(read)).to.be.instanceOf(StateDamaged);
  });

  const failLookups = (message: string): unknown =>
    mock.method(rocksdb.RocksLevel.prototype, '_getManySync', (): never => {
      throw new Error(message);
    });

  it('D755: takes a read that the disk has failed for damage', async () => {
    await open();
    failLookups('IO error: While pread offset 0 len 4096: /state/000009.sst: Input/output error');
    await expectDamage(() => get(engine, 'k100'), /Input\/output error/);
  });

  for (const cause of ['Too many open files', 'Permission denied'])
    it(`D755: takes "${cause}" for no damage, although RocksDB calls it corruption`, async () => {
      await open();
      failLookups(`Corruption: IO error: While open a file for random read: 000009.sst: ${cause}`);
      await expectStop(() => get(engine, 'k100'), new RegExp(cause));
      expect(damages).to.deep.equal([]);
    });

  const failCompaction = (): unknown =>
    mock.method(binding.batch, '_writeSync', (): never => {
      throw new Error('Corruption: block checksum mismatch');
    });

  it('D634 D764: stays readable once a failed compaction makes RocksDB refuse writes', async () => {
    await open();
    const stored = await get(engine, 'k101');
    failCompaction();
    const error = await attempt(() => put(engine, { a: '1' }, true));
    expect(error).to.be.instanceOf(StateDamaged).with.property('key', undefined);
    expect([engine.isReadOnly, await get(engine, 'k101')]).to.deep.equal([true, stored]);
    expect(await attempt(() => engine.clear(everything))).to.equal(error);
    expect([damages, failures]).to.deep.equal([[error], []]);
    // The node keeps running, and measures its engine when it starts and for its status.
    expect(engine.measureValuesOnDisk()).to.be.above(0);
    expect(engine.backlog()).to.be.below(1);
    await put(engine, { b: 'x'.repeat(heldBytesMax) });
    expect(await attempt(() => put(engine, { c: '1' }))).to.equal(error);
    expect(await get(engine, 'c')).to.equal(undefined);
  });

  for (const [name, read] of Object.entries(rangeReads))
    it(`D764: fails ${name} if it would miss a write that RocksDB has refused`, async () => {
      await open();
      await put(engine, { k100: 'new' });
      failCompaction();
      expect(await attempt(read)).to.be.instanceOf(StateDamaged);
      expect(await get(engine, 'k100')).to.equal('new');
    });

  it('D764: fails a snapshot that it cannot shield from a write, and not the write', async () => {
    await open();
    await put(engine, { k100: 'held' });
    failCompaction();
    engine.flushBuffer();
    const wide = engine.openSnapshot(everything);
    await put(engine, { k101: 'new' });
    expect(() => wide.get(bytes('k101'))).to.throw(StateDamaged);
    const others = { start: bytes('k102'), end: bytes('k105'), lengthMax: 10 };
    expect(engine.openSnapshot(others).page(others)).to.have.length(3);
  });

  it('stops the engine if a read returns no result, instead of reporting the key as absent', async () => {
    await open();
    mock.method(rocksdb.RocksLevel.prototype, '_getManySync', () => [null]);
    await expectStop(() => get(engine, 'k100'), /returned no result/);
  });

  const writes: Readonly<Record<string, Call>> = {
    'a synced write': () => put(engine, { k100: 'new' }, true),
    'a buffered write that an iterator needs': () =>
      put(engine, { k100: 'new' }).then(() => list(engine)),
    'a buffered write that is due': async () => {
      await put(engine, { k100: 'new' });
      await waitUntil('the failure', () => failures.length > 0);
      await get(engine, 'k100');
    },
    'the write of a task': () => engine.runTask(writeTask, { k100: 'new' }, onMainThread),
    'a range delete': () => engine.clear({ start: bytes('k'), end: bytes('l') }),
  };
  for (const [name, write] of Object.entries(writes))
    it(`R45: stops the engine if ${name} fails, and keeps the earlier data`, async () => {
      await open();
      const before = await list(engine);
      const fail = (): never => {
        throw new Error('IO error: No space left on device');
      };
      mock.method(binding.batch, '_writeSync', fail);
      mock.method(rocksdb.RocksLevel.prototype, 'clear', fail);
      await expectStop(write, /is full: free space there/);
      mock.restoreAll();
      await engine.close();
      await open();
      expect(await list(engine)).to.deep.equal(before);
    });

  for (const [cause, remedy] of Object.entries({
    'No space left on device': 'free space there',
    'Too many open files': 'allow this process more open files',
  }))
    it(`names the remedy for "${cause}", in a read and at the start`, async () => {
      await open();
      const fail = (): never => {
        throw new Error(`IO error: ${cause}`);
      };
      mock.method(rocksdb.RocksLevel.prototype, '_getManySync', fail);
      await expectStop(() => get(engine, 'k100'), new RegExp(remedy));
      expect(createOpenError(directory, new Error(cause)).message).to.include(remedy);
    });
});
