/** Compares the simulated disk with the real file system, and shows what it does that a test of the latter cannot provoke. */
import { expect } from 'chai';
import fc from 'fast-check';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setImmediate as nextTick } from 'node:timers/promises';
import { realDisk, type Disk, type DiskFile } from '../../storage/index.js';
import { cases } from '../support/cases.js';
import { randomFrom, SimulatedDisk } from './raft-log/simulated-disk.js';

const anyStep = fc.record({
  kind: fc.constantFrom(
    ...(['create', 'create', 'open', 'remove', 'list', 'makeDirectory', 'syncDirectory'] as const),
    ...(['write', 'write', 'write', 'read', 'truncate', 'size', 'close'] as const),
  ),
  directory: fc.constantFrom('', '', 'sub'),
  name: fc.constantFrom('a', 'b', 'c'),
  /** Selects one of the open files. */
  handle: fc.nat(3),
  position: fc.nat(1500),
  bytes: fc.uint8Array({ maxLength: 700, size: 'max' }),
});
type Step = typeof anyStep extends fc.Arbitrary<infer T> ? T : never;

/** Runs the steps in a new directory, and returns their results or error codes, and the final contents. */
async function runSteps(disk: Disk, root: string, steps: readonly Step[]): Promise<unknown[]> {
  const files: DiskFile[] = [];
  const run = async ({
    kind,
    directory,
    name,
    handle,
    position,
    bytes,
  }: Step): Promise<unknown> => {
    const file = files[handle % files.length];
    switch (kind) {
      case 'create':
      case 'open':
        return files.push(await disk[kind](join(root, directory, name)));
      case 'remove':
        return disk.remove(join(root, directory, name));
      case 'list':
        return (await disk.list(join(root, directory))).toSorted();
      case 'makeDirectory':
      case 'syncDirectory':
        return disk[kind](join(root, directory));
      case 'write':
        return file?.writeDurably(bytes, position);
      case 'read':
        return (await file?.read(position, bytes.length))?.toString('hex');
      case 'truncate':
        return file?.truncateDurably(position);
      case 'size':
        return file?.size();
      case 'close':
        return files.splice(handle % files.length, 1)[0]?.close();
    }
  };
  await disk.makeDirectory(root);
  const results: unknown[] = [];
  for (const step of steps)
    results.push(
      await run(step).catch((error: unknown) => (error as NodeJS.ErrnoException).code ?? error),
    );
  for (const file of files) {
    results.push((await file.read(0, 10_000)).toString('hex'));
    await file.close();
  }
  return results;
}

describe('D542: the simulated disk', function () {
  this.timeout(120_000);

  it('gives the same results and error codes as the real file system', async () => {
    const base = mkdtempSync(join(tmpdir(), 'quorate-disks-'));
    let runs = 0;
    const agree = fc.asyncProperty(
      fc.nat(),
      fc.array(anyStep, { maxLength: 40, size: 'max' }),
      async (seed, steps) => {
        const root = join(base, String(runs++));
        const expected = await runSteps(realDisk, root, steps);
        expect(await runSteps(new SimulatedDisk(512, seed).mount(), root, steps)).to.deep.equal(
          expected,
        );
      },
    );
    await fc
      .assert(agree, { numRuns: cases(200) })
      .finally(() => rmSync(base, { recursive: true }));
  });

  /** Returns the distinct results of `observe` for many seeds, each on a disk with the durable file `/d/a`. */
  async function collect(
    observe: (disk: SimulatedDisk, seed: number) => Promise<string>,
  ): Promise<string[]> {
    const results = new Set<string>();
    for (let seed = 1; seed <= 200; seed++) {
      const disk = new SimulatedDisk(2, seed);
      disk.place('/d/a', Buffer.from('1234'));
      results.add(await observe(disk, seed));
    }
    return [...results];
  }

  /** Kills the process during a call on the file `/d/a`. */
  async function killDuring(
    disk: SimulatedDisk,
    call: (file: DiskFile) => Promise<void>,
  ): Promise<void> {
    const file = await disk.mount().open('/d/a');
    disk.hook = () => disk.kill();
    void call(file);
    await nextTick();
  }

  it('lists names in any order', async () => {
    const orders = await collect(async (disk) => {
      disk.place('/d/b', Buffer.alloc(0));
      return (await disk.mount().list('/d')).join('');
    });
    expect(orders).to.have.members(['ab', 'ba']);
  });

  it('keeps any prefix of a write whose process is killed', async () => {
    const contents = await collect(async (disk) => {
      await killDuring(disk, (file) => file.writeDurably(Buffer.from('xy'), 3));
      return disk.bytesOf('/d/a').toString();
    });
    expect(contents).to.have.members(['1234', '123x', '123xy']);
  });

  it('may undo an interrupted truncation at a power failure, even after a durable write', async () => {
    const contents = await collect(async (disk, seed) => {
      await killDuring(disk, (file) => file.truncateDurably(2));
      await (await disk.mount().open('/d/a')).writeDurably(Buffer.from('xy'), 0);
      const before = disk.bytesOf('/d/a').toString();
      disk.cutPower(randomFrom(seed * 7919));
      return `${before} ${disk.bytesOf('/d/a').toString()}`;
    });
    expect(contents).to.include.members(['xy34 xy34', 'xy xy', 'xy xy34']);
    for (const content of contents) expect(content).to.match(/ xy/);
  });

  it('fails a write whose bytes are modified before it has ended', async () => {
    const disk = new SimulatedDisk();
    disk.place('/d/a', Buffer.alloc(0));
    const bytes = Buffer.from('xy');
    const written = (await disk.mount().open('/d/a')).writeDurably(bytes, 0).catch(String);
    bytes.fill(0);
    expect(await written).to.include('were modified');
  });
});
