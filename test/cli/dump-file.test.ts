import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { chmodSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { DumpFile } from '../../src/cli/kv/dump-file.js';

const nobodyUid = 65_534;

/** Writes a dump without the privileges of root, who may write to every directory. */
async function writeDump(path: string, text: string, resume = false): Promise<void> {
  const isRoot = process.geteuid?.() === 0;
  if (isRoot) process.seteuid?.(nobodyUid);
  try {
    const file = new DumpFile(path);
    const output = await file.open(resume ? file.findInterruptedDump() : undefined);
    await output.appendFile(text);
    await file.commit(output);
    await output.close();
  } finally {
    if (isRoot) process.seteuid?.(0);
  }
}

describe('writing a dump file in a read-only directory', () => {
  let directory = '';
  let path = '';

  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-test-'));
    path = join(directory, 'dump.jsonl');
    writeFileSync(path, 'an older dump\n');
    chmodSync(path, 0o666);
    chmodSync(directory, 0o555);
  });
  afterEach(() => {
    chmodSync(directory, 0o700);
    rmSync(directory, { recursive: true });
  });

  it('overwrites a writable file in place, and can be resumed', async () => {
    await writeDump(path, 'one\n');
    await writeDump(path, 'two\n', true);
    expect(readFileSync(path, 'utf8')).to.equal('one\ntwo\n');
    expect(readdirSync(directory)).to.deep.equal(['dump.jsonl']);
  });

  it('fails if the file does not exist', async () => {
    await rejects(writeDump(join(directory, 'new.jsonl'), 'one\n'), { code: 'EACCES' });
  });
});
