import { cpSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import type { RocksBatch } from 'rocksdb';
import { groupId, replicaId } from '../../../raft/index.js';
import { hashKey, RocksEngine, slotKey, replicaPrefix, KeyKind } from '../../../storage/index.js';
import { WriteBuffer } from '../../../storage/write-buffer.js';
import { bytes, everything, get, list, put } from './engine-contract.js';
import { listTask, listScan, writeTask } from './sample-tasks.js';

describe('the write buffer', () => {
  it('keeps the last write of each key, even if all hashes collide', () => {
    const buffer = new WriteBuffer();
    const writes = [['a', '1'], ['b', '2'], ['a', '3'], ['ab', '4'], ['b']] as const;
    for (const [key, value] of writes)
      buffer.add({ key: bytes(key), value: value && bytes(value) }, hashKey(bytes('a')));
    expect(buffer.get(bytes('a'))).to.deep.equal(bytes('3'));
    expect(buffer.takeSorted().map(({ key, value }) => `${key}=${value}`)).to.deep.equal([
      'a=3',
      'b=undefined',
      'ab=4',
    ]);
    expect(buffer.get(bytes('a'))).to.equal(null);
  });

  it('sorts its writes by group and slot', () => {
    const buffer = new WriteBuffer();
    const keys = [1, 256].flatMap((group) =>
      [2, 256, 0xffff].map((slot) =>
        slotKey(
          replicaPrefix(groupId(group), replicaId(7)),
          { slot, instance: 0 },
          KeyKind.value,
          bytes('k'),
        ),
      ),
    );
    for (const key of keys.toReversed()) buffer.add({ key, value: key }, hashKey(key));
    expect(buffer.takeSorted().map(({ key }) => key)).to.deep.equal(keys);
  });

  it('counts replaced values toward its size, so that a hot key also fills it', () => {
    const [buffer, key] = [new WriteBuffer(), bytes('hot')];
    for (let n = 0; n < 1000; n++) buffer.add({ key, value: Buffer.alloc(1000) }, hashKey(key));
    expect(buffer.isFull).to.equal(true);
  });
});

describe('RocksDB with a buffered write (D97)', () => {
  const listAll = { start: bytes('a'), end: bytes('z'), lengthMax: 10 };
  let base = '';
  let engine: RocksEngine;
  let onFailure: (error: Error) => void = () => undefined;
  const open = (name: string): Promise<RocksEngine> =>
    RocksEngine.open({
      directory: join(base, name),
      memoryBytesMax: 8 << 20,
      onFailure: (error) => onFailure(error),
    });

  beforeEach(async () => {
    base = mkdtempSync(join(tmpdir(), 'quorate-buffer-'));
    engine = await open('engine');
    await put(engine, { a: 'old', b: 'old' }, true);
    const batch = engine.batch();
    batch.put(bytes('a'), bytes('new'));
    batch.delete(bytes('b'));
    await engine.write(batch, { sync: false });
  });

  afterEach(async () => {
    await engine.close();
    rmSync(base, { recursive: true, force: true });
  });

  /** Returns what a crash at this moment would leave. */
  async function listAfterCrash(): Promise<readonly string[]> {
    rmSync(join(base, 'copy'), { recursive: true, force: true });
    cpSync(join(base, 'engine'), join(base, 'copy'), { recursive: true });
    const copy = await open('copy');
    return list(copy).finally(() => copy.close());
  }

  it('returns it from a point read, as a copy', async () => {
    const [value] = await engine.getManyWithinBytes([bytes('a')], 100);
    value?.fill(0);
    expect([await get(engine, 'a'), await get(engine, 'b')]).to.deep.equal(['new', undefined]);
  });

  it('shows it to an iterator', async () => {
    expect(await list(engine)).to.deep.equal(['a=new']);
  });

  it('shows it to a snapshot, but hides the next write', async () => {
    const snapshot = engine.openSnapshot(everything);
    await put(engine, { a: 'newer', b: 'newer' });
    expect(snapshot.page(listAll)).to.deep.equal([{ key: bytes('a'), value: bytes('new') }]);
  });

  it('shows it to a scan', async () => {
    const scan = await engine.openScan(everything);
    expect(await scan.run(listScan, listAll)).to.deep.equal(['a=new']);
  });

  it('shows it to a task in a worker thread', async () => {
    const options = { range: everything, bytes: 1 << 20 };
    expect(await engine.runTask(listTask, [listAll], options)).to.deep.equal([['a=new']]);
  });

  it("lets a task's write replace it", async () => {
    await engine.runTask(writeTask, { a: 'task', b: 'task' }, { range: everything, bytes: 1 });
    expect(await list(engine)).to.deep.equal(['a=task', 'b=task']);
  });

  it('lets a range delete remove it', async () => {
    await engine.clear(everything);
    expect(await list(engine)).to.deep.equal([]);
  });

  it('makes it durable with the next synced write, even an empty one', async () => {
    await put(engine, {}, true);
    expect(await listAfterCrash()).to.deep.equal(['a=new']);
  });

  for (const [cause, flush] of Object.entries({
    'the timer': () => Promise.resolve(),
    'an iterator': () => list(engine),
    'a snapshot': () => Promise.resolve().then(() => engine.openSnapshot(everything).page(listAll)),
    'closing the engine': () => engine.close(),
  }))
    it(`R45: reports a full disk when ${cause} flushes it`, async () => {
      const nativeBatch = Reflect.get(
        Reflect.get(engine, 'writer') as object,
        'nativeBatch',
      ) as RocksBatch;
      nativeBatch._writeSync = () => {
        throw new Error('No space left on device');
      };
      const reported = new Promise<Error>((resolve) => (onFailure = resolve));
      await put(engine, { c: 'new' });
      const thrown = await flush().then(() => undefined, String);
      expect(String(await reported)).to.match(/write failed.*the disk \(or quota\) is full/);
      if (cause !== 'the timer') expect(thrown).to.equal(String(await reported));
      expect(await get(engine, 'a').catch(String)).to.match(/EngineFailure|EngineClosed/);
    });

  it('writes it to disk by itself when no other write follows', async () => {
    const deadlineMs = performance.now() + 10_000;
    let found = await listAfterCrash();
    while (found.length === 2 && performance.now() < deadlineMs) found = await listAfterCrash();
    expect(found).to.deep.equal(['a=new']);
  });
});
