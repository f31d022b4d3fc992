import { expect } from 'chai';
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { projectRoot } from '../../../scripts/project-root.js';
import { BackupRepository } from '../../../src/backup/format/repository.js';
import { DirectoryStore } from '../../../src/backup/stores/store.js';
import { argv, QuorateCommand } from '../../processes/support/quorate-command.js';

/**
 * This directory has one recorded backup of each format, and the keys and values that it contains.
 */
const records = join(projectRoot, 'test/data/backups');

describe('the backup commands', function () {
  this.timeout(30_000);
  const quorate = new QuorateCommand();
  const directory = mkdtempSync(join(tmpdir(), 'quorate-backup-'));
  after(() => {
    rmSync(directory, { recursive: true });
  });

  for (const format of readdirSync(records).filter((name) => !name.endsWith('.jsonl')))
    it(`read a backup of ${format}`, async () => {
      const folder = join(records, format);
      const [{ out }] = await Promise.all([
        quorate.run(['backup', 'cat', folder]),
        quorate.expect(argv`backup verify ${folder}`, 0, /is complete: 13 keys/),
        quorate.expect(argv`backup list ${folder}`, 0, /2023-11-14T22:13:20.000Z +fixture +13/),
        quorate.expect(argv`backup show ${folder}`, 0, /slot pin '\{t\}pinned' --shard ID/),
      ]);
      expect(out).to.equal(readFileSync(`${folder}.jsonl`, 'utf8'));
      const { out: some } = await quorate.run(['backup', 'cat', folder, '--prefix', '{t}']);
      expect(some).to.match(/^\{"key":"\{t\}free".*\n\{"key":"\{t\}pinned".*\n$/);
    });

  it('D564: list every backup with its state, also beside a damaged manifest', async () => {
    const folder = join(directory, 'damaged');
    const list = argv`backup list ${folder}`;
    for (const format of ['format-1', 'format-2'])
      cpSync(join(records, format), folder, { recursive: true });
    const { packs } = await new BackupRepository(new DirectoryStore(folder)).read();
    rmSync(join(folder, 'data', packs.at(-1)?.sha256 ?? ''));
    await quorate.expect(
      list,
      0,
      /45d589 .* ok\s+\S+552e60 .* damaged[^]*is missing[^]*last good backup is \S+45d589/,
    );
    writeFileSync(join(folder, 'backups/kept.json'), '{');
    await quorate.expect(list, 3, /kept .* damaged\s+\S+45d589 .* ok/);
    await quorate.expect([...list, '-o', 'json'], 3, /manifest of backup kept is damaged/);
    const { out } = await quorate.run([...list, '-o', 'json']);
    expect((JSON.parse(out) as { state: string }[]).map(({ state }) => state)).to.eql([
      'ok',
      'damaged',
    ]);
  });

  it('prune all but the latest backups, and reject invalid arguments', async () => {
    const folder = join(directory, 'copy');
    cpSync(join(records, 'format-1'), folder, { recursive: true });
    await Promise.all([
      quorate.expect(argv`backup prune ${folder} --keep 1`, 0, /^0 backups and 0 files removed/),
      quorate.expect(argv`backup prune ${folder} --keep 0`, 2, /--keep must be an integer from 1/),
      quorate.expect(argv`backup show ${folder} x`, 2, /no backup 'x': see quorate backup list/),
      quorate.expect(argv`backup list ${directory}`, 2, /no complete backup: write one with/),
    ]);
    const killed = await new BackupRepository(new DirectoryStore(folder)).beginBackup();
    const remedy = new RegExp(`if no backup is running, remove backups/${killed}.begun first`);
    await quorate.expect(argv`backup prune ${folder} --keep 1`, 0, remedy);
    const [pack = ''] = readdirSync(join(folder, 'data'));
    rmSync(join(folder, 'data', pack));
    await quorate.expect(argv`backup verify ${folder}`, 3, /missing or incomplete: copy data/);
  });
});
