import { expect } from 'chai';
import { randomBytes } from 'node:crypto';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout } from 'node:timers/promises';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { RocksEngine, type EngineBatch } from '../../../storage/index.js';
import { bytes } from './engine-contract.js';

/** The base level holds 2.7 MiB, so 40 MiB of large values take three levels. */
const memoryBytesMax = 8 * MiB;
const largeKeys = Array.from({ length: 640 }, (_, n) => `k${(n * 277) % 640}/`);
const listSmallKeys = (key: string): Uint8Array[] =>
  Array.from({ length: 30 }, (_, n) => bytes(`${key}${n}`));
const pause = (): Promise<void> => setTimeout(1);

describe('reclaiming the space of large values among many small ones', function () {
  this.timeout(120_000);
  let directory: string;
  let engine: RocksEngine;

  async function writeEach(
    keys: readonly string[],
    fill: (batch: EngineBatch, key: string) => void,
  ): Promise<void> {
    for (const key of keys) {
      const batch = engine.batch();
      fill(batch, key);
      await engine.write(batch, { sync: false });
    }
  }

  async function restart(): Promise<void> {
    await engine.close();
    engine = await RocksEngine.open({ directory, memoryBytesMax });
  }

  /** Reclaims as on a full disk, and returns how many MiB the files have beyond the live data. */
  async function reclaim(liveMib: number): Promise<number> {
    const getValueBytesMax = (): number => (liveMib + 1) * MiB;
    await engine.reclaimSpace(pause, { hasRoom: true, getValueBytesMax });
    return engine.measureValuesOnDisk() / MiB - liveMib;
  }

  async function countPresent(keys: readonly Uint8Array[]): Promise<number> {
    return (await engine.getMany(keys)).filter((value) => value !== undefined).length;
  }

  beforeEach(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-reclaim-'));
    engine = await RocksEngine.open({ directory, memoryBytesMax });
    await writeEach(largeKeys, (batch, key) => {
      batch.put(bytes(key), randomBytes(64 * KiB));
      for (const small of listSmallKeys(key)) batch.put(small, bytes('v'));
    });
    await restart();
    expect(engine.measureValuesOnDisk()).to.be.within(38 * MiB, 40 * MiB);
  });

  afterEach(async () => {
    await engine.close();
    rmSync(directory, { recursive: true });
  });

  it('D230: frees values that were deleted key by key, also after a restart, and keeps all others', async () => {
    await writeEach(largeKeys.slice(0, 320), (batch, key) => batch.delete(bytes(key)));
    expect(await reclaim(20)).to.be.below(5);
    expect(await countPresent(largeKeys.map(bytes))).to.equal(320);
    await writeEach(largeKeys.slice(320), (batch, key) => batch.delete(bytes(key)));
    await restart();
    expect(await reclaim(0)).to.be.below(5);
    expect(await countPresent(largeKeys.flatMap(listSmallKeys))).to.equal(640 * 30);
  });

  it('ends if the values are live, and frees them once small ones have replaced them', async () => {
    expect(await reclaim(0)).to.be.above(38);
    await writeEach(largeKeys, (batch, key) => batch.put(bytes(key), bytes('v')));
    expect(await reclaim(0)).to.be.below(5);
  });

  it('frees a range that was deleted right before a restart', async () => {
    await engine.clear({ start: bytes('k'), end: bytes('l') });
    await restart();
    expect(await reclaim(0)).to.be.below(5);
  });
});
