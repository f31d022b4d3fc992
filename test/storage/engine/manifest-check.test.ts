/** Opens the real engine after damage to the files that say which tables and logs belong to it. */
import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { RocksEngine, StateDamaged } from '../../../storage/index.js';
import { list, put } from './engine-contract.js';

const open = (directory: string): Promise<RocksEngine> =>
  RocksEngine.open({ directory, memoryBytesMax: 8 << 20 });

describe('R86: a database with a damaged list of files', function () {
  this.timeout(120_000);
  let base = '';
  let copies = 0;
  let manifest = '';

  before(async () => {
    base = mkdtempSync(join(tmpdir(), 'quorate-manifest-'));
    // Each start moves the WAL into a table, so two keys are in tables and the last is in the WAL.
    for (const key of ['a', 'b', 'c']) {
      const engine = await open(join(base, 'intact'));
      await put(engine, { [key]: 'value' }, true);
      await engine.close();
    }
    manifest = readFileSync(join(base, 'intact', 'CURRENT'), 'utf8').trim();
  });
  after(() => rmSync(base, { recursive: true }));

  function copyWith(name: string, change: (content: Buffer) => Buffer | undefined): string {
    const directory = join(base, String(copies++));
    cpSync(join(base, 'intact'), directory, { recursive: true });
    const content = change(readFileSync(join(directory, name)));
    if (content === undefined) rmSync(join(directory, name));
    else writeFileSync(join(directory, name), content);
    return directory;
  }

  const listTables = (directory: string): readonly string[] =>
    readdirSync(directory).filter((name) => name.endsWith('.sst'));

  it('opens whole or not at all, wherever the MANIFEST is cut', async () => {
    const { length } = readFileSync(join(base, 'intact', manifest));
    const outcomes = new Set<string>();
    for (let end = length; end >= 0; end -= 16) {
      const directory = copyWith(manifest, (content) => content.subarray(0, end));
      const engine = await open(directory).catch((error: unknown) => {
        expect(error).to.be.instanceOf(StateDamaged);
        expect(listTables(directory)).to.have.length(2);
      });
      outcomes.add(engine === undefined ? 'refused' : `${(await list(engine)).length} keys`);
      await engine?.close();
    }
    expect([...outcomes]).to.deep.equal(['3 keys', 'refused']);
  });

  for (const [what, damage] of Object.entries({
    'CURRENT is missing': () => copyWith('CURRENT', () => undefined),
    'CURRENT is truncated': () => copyWith('CURRENT', (content) => content.subarray(0, 8)),
    'the MANIFEST is missing': () => copyWith(manifest, () => undefined),
    'the MANIFEST has zeros': () => copyWith(manifest, (content) => content.fill(0, 0, 100)),
  }))
    it(`does not open, and keeps its tables, if ${what}`, async () => {
      const directory = damage();
      await rejects(open(directory), { name: 'StateDamaged', message: /cannot be opened/ });
      expect(listTables(directory)).to.have.length(2);
    });
});
