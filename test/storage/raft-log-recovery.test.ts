/** Tests that recovery truncates a torn last write, and rejects any other corruption of the log. */
import { join } from 'node:path';
import { crc32 } from 'node:zlib';
import { expect } from 'chai';
import { RaftLogDamaged } from '../../storage/index.js';
import { ByteSink } from '../../storage/raft-log/bytes.js';
import { beginFrame, endFrame, frameHeaderBytes } from '../../storage/raft-log/frame.js';
import { RecordKind, encodeRecord } from '../../storage/raft-log/record.js';
import type { LogRecord } from '../../storage/raft-log/record.js';
import { scanSegment } from '../../storage/raft-log/scan.js';
import { encodeSegmentHeader, segmentName, segmentSeed } from '../../storage/raft-log/segment.js';
import {
  appended,
  command,
  commands,
  createGroup,
  directory,
  eventually,
  group,
  openLog,
  readAll,
  replica,
  texts,
  type OpenLog,
} from './raft-log/fixture.js';
import { SimulatedDisk, randomFrom } from './raft-log/simulated-disk.js';

const first = join(directory, segmentName(1));

/** Writes one segment with one entry per write. Returns the offset of each write and of the end. */
async function oneSegment(count: number): Promise<{ disk: SimulatedDisk; starts: number[] }> {
  const disk = new SimulatedDisk();
  const { log } = await openLog(disk);
  await createGroup(log, 1);
  const starts: number[] = [];
  for (let index = 1; index <= count; index++) {
    starts.push(disk.bytesOf(first).length);
    await appended(log, { group: group(1), entries: [command(index, 1)] });
  }
  starts.push(disk.bytesOf(first).length);
  disk.kill();
  return { disk, starts };
}

/** Writes entries 1 to `count` of group 1 across several segments, without compaction. */
async function manySegments(count: number): Promise<SimulatedDisk> {
  const disk = new SimulatedDisk();
  const { log } = await openLog(disk, { segmentBytes: 500 });
  await createGroup(log, 1);
  for (let index = 1; index <= count; index++) {
    await appended(log, { group: group(1), entries: [command(index, 1)] });
  }
  disk.kill();
  return disk;
}

async function damageOf(disk: SimulatedDisk): Promise<RaftLogDamaged> {
  const before = disk.paths().map((path) => disk.bytesOf(path).toString('hex'));
  const error: unknown = await openLog(disk).then(
    () => 'it opened',
    (reason: unknown) => reason,
  );
  if (!(error instanceof RaftLogDamaged)) throw new Error(`not refused: ${String(error)}`);
  const after = disk.paths().map((path) => disk.bytesOf(path).toString('hex'));
  expect(after, 'the files are left as they are').to.deep.equal(before);
  return error;
}

async function recoveredTexts(disk: SimulatedDisk): Promise<readonly string[]> {
  const { log } = await openLog(disk);
  return texts(log.recovered[0]?.tail ?? []);
}

const nothing = { generation: undefined, reset: undefined, hardState: undefined };

/**
 * Appends a record as a separate write, as a faulty or newer binary might have. `edit` changes the
 * frame before its checksum is computed.
 */
function addWrite(disk: SimulatedDisk, record: LogRecord, edit?: (frame: Buffer) => void): void {
  const bytes = disk.bytesOf(first);
  const frame = scanSegment(bytes, 1).frames.at(-1);
  const sink = new ByteSink(1_000);
  const start = beginFrame(sink);
  encodeRecord(record, sink);
  const offset = bytes.length;
  const writeNumber = (frame?.writeNumber ?? 0) + 1;
  const write = { seed: segmentSeed(1), writeStart: offset, writeNumber };
  endFrame(sink, { start, offset, kind: RecordKind[record.kind] }, write);
  const added = Buffer.from(sink.written());
  edit?.(added);
  added.writeUInt32LE(crc32(added.subarray(4), segmentSeed(1)), 0);
  disk.place(first, Buffer.concat([bytes, added]));
}

describe('the recovery of the Raft log from its segment files', () => {
  it('R43 torn tail: resumes from the last complete write after a truncation at any byte', async () => {
    const { disk, starts } = await oneSegment(6);
    const bytes = Buffer.from(disk.bytesOf(first));
    for (let length = starts[3] ?? 0; length < bytes.length; length++) {
      const cut = new SimulatedDisk();
      cut.place(first, bytes.subarray(0, length));
      const whole = starts.filter((start) => start <= length).length - 1;
      const { log } = await openLog(cut);
      const expected = texts(commands(1, whole, 1));
      expect(texts(log.recovered[0]?.tail ?? []), `cut at ${length}`).to.deep.equal(expected);
      await appended(log, { group: group(1), entries: [command(whole + 1, 9)] });
      cut.cutPower(randomFrom(length));
      const next = texts([command(whole + 1, 9)]);
      expect(await recoveredTexts(cut), `after ${length}`).to.deep.equal([...expected, ...next]);
    }
  });

  it('R44 damage in the middle: reports corruption for a flipped byte anywhere before the last write', async () => {
    const { disk, starts } = await oneSegment(5);
    const bytes = Buffer.from(disk.bytesOf(first));
    const { frames } = scanSegment(bytes, 1);
    const lastWrite = starts[4] ?? 0;
    for (let offset = 0; offset < bytes.length; offset++) {
      const flipped = new SimulatedDisk();
      flipped.place(first, bytes);
      const byte = flipped.bytesOf(first)[offset] ?? 0;
      flipped.bytesOf(first)[offset] = byte ^ (1 << (offset % 8));
      if (offset < lastWrite) {
        const error = await damageOf(flipped);
        const hit = frames.findLast((frame) => frame.offset <= offset)?.offset ?? 0;
        expect({ file: error.file, offset: error.offset }).to.deep.equal({
          file: first,
          offset: hit,
        });
      } else {
        // Corruption of the last write is indistinguishable from a torn write.
        expect(await recoveredTexts(flipped)).to.deep.equal(texts(commands(1, 4, 1)));
      }
    }
  });

  it('reports corruption in the last write if the log was closed cleanly', async () => {
    const disk = new SimulatedDisk();
    const { log } = await openLog(disk);
    await createGroup(log, 1);
    const start = disk.bytesOf(first).length;
    await appended(log, { group: group(1), entries: [command(1, 1)] });
    await log.close();
    disk.bytesOf(first).fill(0xff, start + 30, start + 31);
    expect((await damageOf(disk)).offset).to.equal(start);
  });

  it('names the file, offset, reason and remedy when it reports corruption', async () => {
    const { disk, starts } = await oneSegment(3);
    const offset = starts[1] ?? 0;
    disk.bytesOf(first).fill(0xff, offset + 30, offset + 34);
    const error = await damageOf(disk);
    expect(error.message).to.include(`${first} at byte ${offset}: checksum mismatch`);
    expect(error.message).to.include('a valid frame of a later write');
    expect(error.message).to.match(/Remedy: .*rebuilt from their peers/);
  });

  it('D11: treats a last write whose first pages were lost as torn, not as corrupt', async () => {
    const disk = new SimulatedDisk();
    const { log } = await openLog(disk);
    for (const id of [1, 2, 3]) await createGroup(log, id);
    await appended(log, { group: group(1), entries: [command(1, 1)] });
    const start = disk.bytesOf(first).length;
    log.append({ group: group(1), entries: [command(2, 1)] }, () => undefined);
    log.append({ group: group(2), entries: [command(1, 1)] }, () => undefined);
    await appended(log, { group: group(3), entries: [command(1, 1)] });
    const inOneWrite = scanSegment(disk.bytesOf(first), 1).frames.filter(
      ({ writeStart }) => writeStart === start,
    );
    expect(inOneWrite).to.have.length(3);
    disk.kill();

    const torn = disk.copy();
    torn.bytesOf(first).fill(0, start, start + 28);
    const { log: again } = await openLog(torn);
    expect(again.recovered.map(({ lastIndex }) => lastIndex)).to.deep.equal([1, 0, 0]);
    await again.close();
    expect((await openLog(torn)).log.recovered).to.have.length(3);

    // If a later write follows, the same bytes had been synced, so they count as corruption.
    const { log: more } = await openLog(disk);
    await appended(more, { group: group(3), entries: [command(2, 1)] });
    disk.kill();
    disk.bytesOf(first).fill(0, start, start + 28);
    expect((await damageOf(disk)).offset).to.equal(start);
  });

  it('D11: keeps the complete records before a torn one in the same write', async () => {
    const disk = new SimulatedDisk();
    const { log } = await openLog(disk);
    for (const id of [1, 2]) await createGroup(log, id);
    log.append({ group: group(1), entries: [command(1, 1)] }, () => undefined);
    await appended(log, { group: group(2), entries: [command(1, 1)] });
    disk.kill();
    disk.bytesOf(first).fill(0xee, disk.bytesOf(first).length - 3);
    const { log: again } = await openLog(disk);
    expect(again.recovered.map(({ lastIndex }) => lastIndex)).to.deep.equal([1, 0]);
    await appended(again, { group: group(2), entries: [command(1, 7)] });
    disk.kill();
    const last = (await openLog(disk)).log.recovered[1];
    expect(texts(last?.tail ?? [])).to.deep.equal(['1:7:1:7.1']);
  });

  it('R44: reports corruption at the end of a segment that is no longer the newest', async () => {
    const disk = await manySegments(40);
    const sealed = disk.paths()[1] ?? '';
    const bytes = disk.bytesOf(sealed);
    bytes.fill(0, bytes.length - 1);
    const error = await damageOf(disk);
    expect(error.file).to.equal(sealed);
    expect(error.reason).to.include('sealed segment');
  });

  it('rejects a truncated older segment, even if it ends exactly between two records', async () => {
    const disk = await manySegments(40);
    const sealed = disk.paths()[1] ?? '';
    const last = scanSegment(disk.bytesOf(sealed), 2).frames.at(-1)?.offset ?? 0;
    disk.place(sealed, disk.bytesOf(sealed).subarray(0, last));
    const error = await damageOf(disk);
    expect(error.file).to.equal(disk.paths()[2]);
    expect(error.reason).to.match(/write \d+ .*after write \d+/);
  });

  it('rejects an older segment that lost a record in the middle of its last write', async () => {
    const disk = new SimulatedDisk();
    const { log } = await openLog(disk, { segmentBytes: 1_000 });
    for (const id of [1, 2]) await createGroup(log, id);
    for (let index = 1; disk.paths().length < 2; index++) {
      log.append({ group: group(1), entries: [command(index, 1)] }, () => undefined);
      await appended(log, { group: group(2), entries: [command(index, 1)] });
    }
    disk.kill();
    const last = scanSegment(disk.bytesOf(first), 1).frames.at(-1);
    expect(last?.writeStart).to.be.below(last?.offset ?? 0);
    disk.place(first, disk.bytesOf(first).subarray(0, last?.offset));
    const error = await damageOf(disk);
    expect(error.file).to.equal(disk.paths()[1]);
    expect(error.reason).to.include('the checkpoint does not match the preceding segments');
  });

  it('R24: rejects a missing log if the node has run before', async () => {
    const failure = await openLog(new SimulatedDisk(), { mustExist: true }).catch(
      (error: unknown) => error,
    );
    expect(failure).to.be.instanceOf(RaftLogDamaged);
    expect(failure).to.have.property('reason').that.includes('the log is missing');
  });

  it('rejects a log with a missing segment, and names it', async () => {
    const disk = await manySegments(40);
    const without = new SimulatedDisk();
    const missing = disk.paths()[1] ?? '';
    for (const path of disk.paths()) {
      if (path !== missing) without.place(path, disk.bytesOf(path));
    }
    const error = await damageOf(without);
    expect(error.file).to.equal(missing);
    expect(error.reason).to.include('missing');
  });

  it('R11 gap: rejects a log whose first entries are missing', async () => {
    const disk = await manySegments(40);
    const without = new SimulatedDisk();
    for (const path of disk.paths().slice(1)) without.place(path, disk.bytesOf(path));
    const error = await damageOf(without);
    expect(error.file).to.equal(disk.paths()[1]);
    expect(error.reason).to.match(/entries \[1, \d+\] of group 1 are in no segment/);
  });

  it('R11 gap: rejects entries that leave a gap in the log', async () => {
    const { disk } = await oneSegment(3);
    const owner = { group: group(1), replica: replica(1) };
    const gap = { ...owner, ...nothing, entries: [command(5, 1)] };
    const offset = disk.bytesOf(first).length;
    addWrite(disk, { kind: 'append', ...gap });
    const error = await damageOf(disk);
    expect({ offset: error.offset, reason: error.reason }).to.deep.equal({
      offset,
      reason: 'gap: entry 5 in a log of [1, 3]',
    });
  });

  it('D01: rejects a record that belongs to another replica of the group', async () => {
    const { disk } = await oneSegment(3);
    const owner = { group: group(1), replica: replica(2) };
    const foreign = { ...owner, ...nothing, entries: [command(4, 1)] };
    addWrite(disk, { kind: 'append', ...foreign });
    expect((await damageOf(disk)).reason).to.equal('group 1 is replica 1, not 2');
  });

  it('D16: fails on an intact record of another format version instead of truncating the log there', async () => {
    const { disk } = await oneSegment(3);
    addWrite(disk, { kind: 'closed' }, (frame) => frame.writeUInt8(1, 8));
    expect((await damageOf(disk)).reason).to.equal('format version 1; this binary reads 3');
  });

  // These are offsets in the frame of an append with one entry.
  const kindAt = 9;
  const flagsAt = frameHeaderBytes + 8;
  const countAt = flagsAt + 1;
  const indexAt = countAt + 4;
  const entryKindAt = indexAt + 16;
  for (const [at, byte, reason] of [
    [kindAt, 99, 'unknown record kind 99'],
    [flagsAt, 8, 'unknown flags 8 of an append'],
    [entryKindAt, 99, 'unknown entry kind 99'],
    [countAt, 0, '16 bytes too many in a append'],
    [entryKindAt + 1, 99, '99 bytes wanted, 3 left'],
    [indexAt + 7, 1, 'not a safe integer'],
  ] as const)
    it(`D16: fails on an intact last frame with "${reason}" instead of truncating the log there`, async () => {
      const { disk, starts } = await oneSegment(3);
      const append = { group: group(1), replica: replica(1), ...nothing, entries: [command(4, 1)] };
      addWrite(disk, { kind: 'append', ...append }, (frame) => frame.writeUInt8(byte, at));
      const error = await damageOf(disk);
      expect(error.reason).to.include(reason);
      expect(error.offset).to.equal(starts.at(-1));
    });

  it('finds no trace of a refused attempt to create a group again', async () => {
    const { disk } = await oneSegment(3);
    const { log } = await openLog(disk);
    expect(await createGroup(log, 1, 2).catch(String)).to.include('group 1 exists already');
    await log.close();
    expect(await recoveredTexts(disk)).to.deep.equal(texts(commands(1, 3, 1)));
  });

  it('rejects a checkpoint in the middle of a segment', async () => {
    const { disk } = await oneSegment(3);
    addWrite(disk, { kind: 'checkpoint', groups: [], removed: [] });
    expect((await damageOf(disk)).reason).to.equal('a checkpoint in the middle of a segment');
  });

  it('D16: fails on a segment of another format version instead of removing it as unfinished', async () => {
    const { disk } = await oneSegment(3);
    const header = encodeSegmentHeader(2);
    header.writeUInt8(4, 8);
    header.writeUInt32LE(crc32(header.subarray(0, 16)), 16);
    disk.place(join(directory, segmentName(2)), header);
    expect((await damageOf(disk)).reason).to.equal('format version 4; this binary reads 3');
  });

  it('does not begin an empty log if only an unfinished later segment is left', async () => {
    const disk = new SimulatedDisk();
    disk.place(join(directory, segmentName(5)), encodeSegmentHeader(5));
    const file = join(directory, segmentName(4));
    expect(await damageOf(disk)).to.include({ file, reason: 'it is missing' });
  });

  it('removes a last segment that was not completely created, and reuses its number', async () => {
    const disk = await manySegments(40);
    const id = disk.paths().length + 1;
    const next = join(directory, segmentName(id));
    for (const bytes of [Buffer.alloc(0), Buffer.alloc(300), encodeSegmentHeader(id)]) {
      const copy = disk.copy();
      copy.place(next, bytes);
      const { log } = await openLog(copy, { segmentBytes: 500 });
      expect(copy.paths()).to.not.include(next);
      expect(await readAll(log, 1)).to.have.length(40);
      for (let index = 41; index <= 60; index++) {
        await appended(log, { group: group(1), entries: [command(index, 1)] });
      }
      expect(copy.paths()).to.include(next);
      copy.kill();
      expect(await recoveredTexts(copy)).to.deep.equal(texts(commands(1, 60, 1)));
    }
  });

  it('rejects a renamed segment, and a corrupt header that is followed by writes', async () => {
    const disk = await manySegments(40);
    const last = disk.paths().at(-1) ?? '';
    const damaged = disk.copy();
    damaged.bytesOf(last).fill(0, 0, 4);
    expect((await damageOf(damaged)).file).to.equal(last);

    const next = join(directory, segmentName(disk.paths().length + 1));
    disk.place(next, disk.bytesOf(last));
    const error = await damageOf(disk);
    expect(error.file).to.equal(next);
    expect(error.reason).to.include('the header says segment');
  });

  it('R02: syncs all recovered data, even if it was never synced before', async () => {
    const disk = new SimulatedDisk();
    const { log } = await openLog(disk);
    await createGroup(log, 1);
    const before = disk.operations.length;
    disk.hook = ({ kind }) => (kind === 'write' ? new Promise(() => undefined) : undefined);
    log.append({ group: group(1), entries: commands(1, 9, 1) }, () => {
      throw new Error('acknowledged without a sync');
    });
    await eventually(
      () => disk.operations.length > before,
      () => 'a write under way',
    );
    disk.kill();
    const { log: again } = await openLog(disk);
    expect(again.recovered[0]?.lastIndex).to.equal(9);
    disk.cutPower(() => 3);
    expect(await recoveredTexts(disk)).to.deep.equal(texts(commands(1, 9, 1)));
  });

  it('R44: never returns bytes that were corrupted while the log is open', async () => {
    const disk = new SimulatedDisk();
    const { log, failures } = await openLog(disk);
    await createGroup(log, 1);
    await appended(log, { group: group(1), entries: commands(1, 3, 1) });
    const offset = disk.bytesOf(first).length;
    await appended(log, { group: group(1), entries: [command(4, 1, 'precious')] });
    const at = disk.bytesOf(first).indexOf('precious');
    disk.bytesOf(first).write('spurious', at);
    const range = { group: group(1), from: 1, last: 9, bytesMax: 1_000 };
    const error: unknown = await log.read(range).catch((reason: unknown) => reason);
    expect(error).to.be.instanceOf(RaftLogDamaged);
    expect(error).to.include({ file: first, offset, reason: 'checksum mismatch' });
    expect(failures, 'the node must stop').to.deep.equal([error]);
    let acknowledged = false;
    log.append({ group: group(1), entries: [command(5, 1)] }, () => {
      acknowledged = true;
    });
    await log.close();
    expect(acknowledged).to.equal(false);
  });

  it('never returns the entries of another group from a file that was replaced while the log is open', async () => {
    const [disk, other] = [new SimulatedDisk(), new SimulatedDisk()];
    const fill = async (on: SimulatedDisk, id: number): Promise<OpenLog> => {
      const opened = await openLog(on);
      await createGroup(opened.log, id);
      await appended(opened.log, { group: group(id), entries: [command(1, 1)] });
      return opened;
    };
    const { log, failures } = await fill(disk, 1);
    await fill(other, 2);
    disk.bytesOf(first).set(other.bytesOf(first));
    const range = { group: group(1), from: 1, last: 1, bytesMax: 1_000 };
    const error: unknown = await log.read(range).catch((reason: unknown) => reason);
    expect(error).to.include({ file: first, reason: 'no entries of group 1, replica 1' });
    expect(failures).to.deep.equal([error]);
  });

  it('R44: detects random bit flips in any segment, unless they hit the last write', async () => {
    const disk = await manySegments(60);
    const last = disk.paths().at(-1) ?? '';
    const lastId = disk.paths().length;
    const lastWrite = scanSegment(disk.bytesOf(last), lastId).frames.at(-1)?.writeStart ?? 0;
    const seed = Number(process.env['SEED'] ?? 20_240_607);
    const random = randomFrom(seed);
    for (let round = 0; round < 300; round++) {
      const flipped = disk.copy();
      const path = flipped.paths()[random() % flipped.paths().length] ?? '';
      const bytes = flipped.bytesOf(path);
      const offset = random() % bytes.length;
      bytes[offset] = (bytes[offset] ?? 0) ^ (1 << (random() % 8));
      const where = `SEED=${seed}, round ${round}: ${path} at ${offset}`;
      if (path === last && offset >= lastWrite) {
        expect(await recoveredTexts(flipped), where).to.deep.equal(texts(commands(1, 59, 1)));
      } else {
        const error = await damageOf(flipped);
        expect(error.file, where).to.equal(path);
        expect(error.offset, where).to.be.at.most(offset);
      }
    }
  });
});

describe('a Raft log whose recovery is killed while it truncates a torn write', () => {
  it('D11 D542: opens after a power failure, even if that segment has been sealed meanwhile', async () => {
    for (let seed = 1; seed <= 40; seed++) {
      const intact = new SimulatedDisk();
      const first = await openLog(intact);
      await createGroup(first.log, 1);
      await first.log.close();
      const path = join(directory, segmentName(1));
      const disk = new SimulatedDisk(64, seed);
      disk.place(path, Buffer.concat([intact.bytesOf(path), Buffer.alloc(200, 7)]));
      await new Promise<void>((resolve) => {
        disk.hook = ({ kind }) => {
          if (kind !== 'truncate') return;
          disk.kill();
          resolve();
        };
        void openLog(disk);
      });
      // With this size, the next write begins a new segment.
      const second = await openLog(disk, { segmentBytes: intact.bytesOf(path).length });
      await createGroup(second.log, 2);
      expect(disk.paths()).to.include(join(directory, segmentName(2)));
      disk.cutPower(randomFrom(seed * 7919));
      expect((await openLog(disk)).log.recovered).to.have.length(2);
    }
  });
});
