import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import type { Manifest } from '../../src/backup/format/manifest.js';
import { BackupRepository, manifestPath } from '../../src/backup/format/repository.js';
import { withChosenState, type ChosenState } from '../../src/cli/backup/choose-state.js';
import { MemoryStore } from './support/memory-store.js';

describe('the backup that --at chooses', () => {
  let store: MemoryStore;
  let repository: BackupRepository;
  let lines: string[];
  beforeEach(() => {
    [store, lines] = [new MemoryStore(), []];
    repository = new BackupRepository(store, (line) => lines.push(line));
  });

  async function add(
    takenMs: number,
    fields: Partial<Manifest> = { cutEndMs: takenMs + 50 },
  ): Promise<string> {
    const id = await repository.beginBackup();
    await repository.commit({
      id,
      clusterId: 'c',
      takenMs,
      isConsistent: true,
      packs: [],
      slots: [],
      ...fields,
    });
    return id;
  }

  const chooseBackup = (name: string | undefined, at: string): Promise<ChosenState> =>
    withChosenState(repository, { name, at }, (state) => Promise.resolve(state));
  const choose = async (timeMs: number): Promise<number> =>
    (await chooseBackup(undefined, new Date(timeMs).toISOString())).manifest.takenMs;

  it('D363: is the newest consistent one whose cut had ended', async () => {
    await add(1000);
    await add(2000);
    await add(3000, { cutEndMs: 3050, isConsistent: false });
    expect(await Promise.all([2049, 2050, 9000].map(choose))).to.eql([1000, 2000, 2000]);
    await rejects(choose(1049), /no consistent backup from before 1970-01-01T00:00:01.049Z/);
  });

  it('D363: assumes the longest possible cut for a backup of an earlier version', async () => {
    await add(1000);
    await add(2000, {});
    expect(await Promise.all([13_999, 14_000].map(choose))).to.eql([1000, 2000]);
  });

  it('may be a copy, and is found despite a damaged manifest', async () => {
    const path = manifestPath(await add(1000));
    store.copy(path, manifestPath('kept'));
    store.files.set(path, Buffer.from('{'));
    expect(await choose(2000)).to.equal(1000);
    expect(lines[0]).to.contain('is damaged');
  });

  it('is printed with the gap', async () => {
    const [id, at] = [await add(0), '1970-01-01T02:30+02:00'];
    expect((await chooseBackup(undefined, at)).gapMs).to.equal(1_800_000);
    expect(lines).to.eql([`using backup ${id}, which lacks the writes of the 30 min before ${at}`]);
  });

  it('needs a real time with its zone, and no name', async () => {
    for (const at of ['', '1', 'yesterday', '2026-05-04', '2026-05-04T13:30', '2026-02-30T00:00Z'])
      await rejects(chooseBackup(undefined, at), /--at must be/);
    await rejects(chooseBackup('latest', '2026-05-04T13:30Z'), /either/);
  });
});
