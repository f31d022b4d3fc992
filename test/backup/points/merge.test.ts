import { expect } from 'chai';
import fc from 'fast-check';
import { rejects } from 'node:assert/strict';
import { mkdtempSync, readdirSync, rmSync } from 'node:fs';
import type { FileHandle } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { findHashSlot, type Manifest } from '../../../src/backup/format/manifest.js';
import { materializePoint } from '../../../src/backup/points/materialize.js';
import { mergeChanges, type MergeOptions } from '../../../src/backup/points/merge-changes.js';
import { Scratch, withScratch } from '../../../src/backup/points/scratch.js';
import { verifyBackup } from '../../../src/backup/format/verify.js';
import { presentBackup, presentChanges } from '../../../src/backup/standby/slot-updates.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { cases, itWithAllCases } from '../../support/cases.js';
import { PointModel, readContent, type Content } from './point-model.js';

function readPoint(
  { repository }: PointModel,
  base: Manifest,
  number: number,
  options?: MergeOptions,
): Promise<{ readonly content: Content; readonly manifest: Manifest; readonly peakBytes: number }> {
  return withScratch(async (scratch) => {
    const state = await materializePoint(repository, base, number, scratch, options);
    await verifyBackup(state.repository, state.manifest);
    return { ...state, content: await readContent(state), peakBytes: scratch.peakBytes };
  });
}

const describeSlots = (slots: Manifest['slots']): unknown =>
  slots.map(({ slot, pin, change, keys, bytes, sum }) => [slot, pin, change, keys, bytes, sum]);

describe('merging restore points', () => {
  it('gives an unchanged slot the log time of its shard, so that its expired keys stay expired', async () => {
    const model = new PointModel();
    const base = await model.put('a', '1').backup();
    const logTimeMs = model.nowMs + 5000;
    const { number } = await model.point({
      shards: [
        { shard: 1, index: 1, generation: 0, logTimeMs },
        { shard: 2, index: 1, generation: 0, logTimeMs: 0 },
      ],
    });
    const { manifest } = await readPoint(model, base, number);
    expect(manifest.slots.map((slot) => slot.logTimeMs)).to.deep.equal([logTimeMs]);
  });

  it('D692: every point has the content of the model, on any earlier backup', async () => {
    const action = fc.oneof(
      { weight: 4, arbitrary: fc.constantFrom('put', 'put', 'put', 'delete', 'endRun', 'point') },
      { weight: 1, arbitrary: fc.constantFrom('pin', 'unpin', 'copySlot', 'flush', 'backup') },
    );
    const keys = fc.constantFrom('{a}1', '{a}11', '{a}2', '{b}1', '{b}2', 'c', 'd');
    const histories = fc.array(fc.tuple(action, keys), { minLength: 30, maxLength: 70 });
    const property = fc.asyncProperty(
      histories,
      fc.constantFrom(2, 3, 64),
      async (steps, fanIn) => {
        const model = new PointModel();
        model.sizes = { packBytesMax: 300, blockBytes: 80 };
        const first = await model.put('{a}1', 'old').put('c', 'old').backup();
        let latest = first;
        for (const [n, [kind, key]] of steps.entries())
          if (kind === 'backup') latest = await model.backup({ since: 'latest' });
          else if (kind === 'point') {
            const { number } = await model.point();
            const { content } = await readPoint(model, latest, number, { fanIn });
            expect(content).to.deep.equal(model.contents.get(number));
          } else model[kind](key, String(n));
        const full = await model.backup();
        for (const includesHashSlot of [undefined, (slot: number) => slot % 2 === 0]) {
          const { manifest } = await readPoint(model, first, model.contents.size, {
            fanIn,
            includesHashSlot,
          });
          const expected = full.slots.filter(
            (slot) => includesHashSlot?.(findHashSlot(slot)) ?? true,
          );
          expect(describeSlots(manifest.slots)).to.deep.equal(describeSlots(expected));
        }
      },
    );
    await fc.assert(property, { numRuns: cases(25) });
  }).timeout(600_000);

  it('D693: rejects a point in which a slot has another key count than was recorded', async () => {
    const model = new PointModel();
    const base = await model.put('a', '1').backup();
    await model.delete('a').put('b', '2').forgetChanges().point();
    await rejects(readPoint(model, base, 2), /slot 3300 of point 2 has 0 keys, and should have 1/);
  });

  it('D776: rejects a point that has missed an overwrite, unless it has no checksums', async () => {
    const model = new PointModel();
    const base = await model.put('a', '1').put('b', '1').pin('b').backup();
    await model.put('b', '2').forgetChanges().point();
    await rejects(readPoint(model, base, 2), /slot 16384 of point 2 does not have the checksum/);
    await model.omitChecksums().point();
    expect((await readPoint(model, base, 3)).content).to.deep.equal({ a: '1', b: '1' });
    await model.omitChecksums(false).put('b', '3').point();
    expect((await readPoint(model, base, 4)).content).to.deep.equal({ a: '1', b: '3' });
  });

  it('D776: gives a standby the checksum of each hash slot with its pins, if all are known', async () => {
    const model = new PointModel();
    await model.put('{a}1', '1').pin('{a}1').backup();
    const readChecksums = async (): Promise<unknown> => {
      const [first, last] = [await model.log.read(1), await model.point()];
      const changes = await withScratch((scratch) =>
        mergeChanges(model.log, first, last.number, scratch),
      );
      return presentChanges(changes).updates.map(({ checksum }) => checksum);
    };
    for (const change of [() => model.put('{a}2', '2'), () => model.unpin('{a}1')]) {
      const { updates } = presentBackup(model.log.store, await change().manualBackup());
      expect(await readChecksums()).to.deep.equal(
        updates.map(({ checksum }) => checksum).filter(Boolean),
      );
    }
    model.omitChecksums();
    expect(await readChecksums()).to.deep.equal([undefined]);
  });

  it('gives a point the configuration of its time', async () => {
    const model = new PointModel();
    const base = await model.backup();
    await model.point();
    model.configuration = { ...model.configuration, users: [{ name: 'ann', roles: [] }] };
    await model.point();
    expect(await model.point())
      .to.include({ configurationPoint: 3 })
      .and.not.have.property('configuration');
    expect((await readPoint(model, base, 2)).manifest.configuration?.users).to.deep.equal([]);
    expect((await readPoint(model, base, 4)).manifest.configuration).to.deep.equal(
      model.configuration,
    );
  });

  itWithAllCases('reuses its temporary space during hundreds of points', async () => {
    const model = new PointModel();
    const base = await model.backup();
    for (let n = 0; n < 300; n++) await model.put(`k${n % 7}`, String(n)).point();
    const { content, peakBytes } = await readPoint(model, base, 301);
    expect(content).to.deep.equal(model.contents.get(301));
    expect(peakBytes).to.be.below(80 * MiB);
  });

  it('stops when its signal is aborted', async () => {
    const model = new PointModel();
    const base = await model.backup();
    await model.put('a', '1').point();
    await rejects(
      readPoint(model, base, 2, { signal: AbortSignal.abort(new Error('enough')) }),
      /enough/,
    );
  });
});

describe('the temporary space of a merge', () => {
  it('reads ranges across reused pages, and has no file that a killed process could leave', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-scratch-'));
    const scratch = await Scratch.create(directory);
    try {
      const bytes = Buffer.alloc(2.5 * MiB, 'abcdefg');
      await scratch.write('old', Buffer.alloc(2 * MiB));
      scratch.remove('old');
      await scratch.write('new', bytes);
      const range = await scratch.read('new', { from: MiB - 3, length: 9 * MiB });
      expect(range?.equals(bytes.subarray(MiB - 3))).to.equal(true);
      expect(scratch.peakBytes).to.equal(3 * MiB);
      expect(readdirSync(directory)).to.deep.equal([]);
      await rejects(Scratch.create(join(directory, 'absent')), /cannot be used: set TMPDIR/);
    } finally {
      await scratch.dispose();
      rmSync(directory, { recursive: true });
    }
  });

  it('names the directory and the remedy when the disk is full', async () => {
    const error = Object.assign(new Error('no space left'), { code: 'ENOSPC' });
    const handle: Pick<FileHandle, 'write'> = { write: () => Promise.reject(error) };
    const scratch = new Scratch(handle as FileHandle, '/small');
    await rejects(scratch.write('a', Buffer.of(1)), /\/small is full: set TMPDIR/);
  });
});
