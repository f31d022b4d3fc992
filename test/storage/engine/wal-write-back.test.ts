import { expect } from 'chai';
import { mkdtempSync, rmSync } from 'node:fs';
import { open, type FileHandle } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { mock } from 'node:test';
import { EngineFailure, RocksEngine } from '../../../storage/index.js';
import { writeBackWal } from '../../../storage/wal-write-back.js';
import { waitUntil } from '../../api/client-port.js';
import { bytes, get } from './engine-contract.js';

describe('a synced write of RocksDB', () => {
  let directory: string;
  let engine: RocksEngine;
  /** The write-backs that the disk has not answered yet. */
  let held: { resolve: () => void; reject: (error: Error) => void }[];

  beforeEach(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-wal-'));
    engine = await RocksEngine.open({ directory, memoryBytesMax: 16 << 20 });
    held = [];
    const file = await open(directory);
    const prototype = Object.getPrototypeOf(file) as FileHandle;
    await file.close();
    mock.method(
      prototype,
      'datasync',
      () => new Promise<void>((resolve, reject) => held.push({ resolve, reject })),
    );
  });
  afterEach(async () => {
    mock.restoreAll();
    await engine.close();
    rmSync(directory, { recursive: true });
  });

  function write(key: string, value: string, sync: boolean): Promise<void> {
    const batch = engine.batch();
    batch.put(bytes(key), bytes(value));
    return engine.write(batch, { sync });
  }

  it('lets other work go on while the disk is busy, and keeps its place among the writes', async () => {
    const ended: string[] = [];
    const writes = ['a', 'b'].map((key) => write(key, 'synced', true).then(() => ended.push(key)));
    await waitUntil('the first write-back', () => held.length > 0);
    await write('a', 'later', false);
    expect([await get(engine, 'b'), held.length, ended]).to.deep.equal(['synced', 1, []]);
    held.shift()?.resolve();
    await waitUntil('the second write-back', () => held.length > 0);
    expect(ended).to.deep.equal(['a']);
    held.shift()?.resolve();
    await Promise.all(writes);
    expect(await get(engine, 'a')).to.equal('later');
  });

  it('skips the write-back of files that are gone, but fails for other errors', async () => {
    await writeBackWal(join(directory, 'gone'));
    expect(await writeBackWal(join(directory, 'CURRENT')).catch(String)).to.include('ENOTDIR');
  });

  it('breaks the engine if the disk reports an error', async () => {
    const failed = write('a', '1', true).catch((error: unknown) => error);
    await waitUntil('the write-back', () => held.length > 0);
    held.shift()?.reject(Object.assign(new Error('input/output error'), { code: 'EIO' }));
    expect(await failed).to.be.instanceOf(EngineFailure);
    expect(await write('b', '2', false).catch((error: unknown) => error)).to.equal(await failed);
  });
});
