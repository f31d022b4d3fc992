import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import {
  chmodSync,
  closeSync,
  mkdtempSync,
  openSync,
  readdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { DumpFile, protectRedirectedOutput } from '../../src/cli/kv/dump-file.js';
import { runWithoutRoot } from '../support/users.js';

async function writeDump(path: string, text: string, resume = false): Promise<void> {
  const file = new DumpFile(path);
  const interrupted = resume ? file.findInterruptedDump() : undefined;
  await file.write({ interrupted, describeIncomplete: String }, (output) =>
    output.appendFile(text),
  );
}

describe('a dump file', () => {
  for (const older of ['other', 'dump', 'dump.partial'])
    it(`D868: is private, also beside a public file named ${older}`, async () => {
      const directory = mkdtempSync(join(tmpdir(), 'quorate-test-'));
      try {
        writeFileSync(join(directory, older), '');
        chmodSync(join(directory, older), 0o644);
        await writeDump(join(directory, 'dump'), 'secret');
        expect(statSync(join(directory, 'dump')).mode & 0o777).to.equal(0o600);
      } finally {
        rmSync(directory, { recursive: true });
      }
    });
});

describe('output that the shell has redirected to a public file', () => {
  for (const [name, write] of Object.entries({
    'standard output': protectRedirectedOutput,
    'a path below /dev/fd': (descriptor: number) => writeDump(`/dev/fd/${descriptor}`, 'secret'),
  }))
    it(`D940: becomes private as ${name}`, async () => {
      const directory = mkdtempSync(join(tmpdir(), 'quorate-test-'));
      const path = join(directory, 'dump');
      const descriptor = openSync(path, 'w');
      try {
        chmodSync(path, 0o644);
        await write(descriptor);
        expect(statSync(path).mode & 0o777).to.equal(0o600);
      } finally {
        closeSync(descriptor);
        rmSync(directory, { recursive: true });
      }
    });
});

describe('a dump that fails', () => {
  it('keeps the older dump, and names the partial file', async () => {
    const directory = realpathSync(mkdtempSync(join(tmpdir(), 'quorate-test-')));
    const [path, printError] = [join(directory, 'dump'), console.error];
    const printed: string[] = [];
    console.error = (line: string) => void printed.push(line);
    try {
      writeFileSync(path, 'older');
      const written = new DumpFile(path).write({ describeIncomplete: String }, async (output) => {
        await output.appendFile('new');
        throw new Error('lost');
      });
      await rejects(written, /lost/);
      expect(printed).to.deep.equal([`${path}.partial`]);
      expect(readFileSync(path, 'utf8')).to.equal('older');
      expect(readFileSync(`${path}.partial`, 'utf8')).to.equal('new');
    } finally {
      console.error = printError;
      rmSync(directory, { recursive: true });
    }
  });
});

describe('writing a dump file in a read-only directory, as a user who is not root', () => {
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

  it('overwrites a writable file in place, and can be resumed', async function () {
    await runWithoutRoot(this, async () => {
      await writeDump(path, 'one\n');
      await writeDump(path, 'two\n', true);
    });
    expect(readFileSync(path, 'utf8')).to.equal('one\ntwo\n');
    expect(readdirSync(directory)).to.deep.equal(['dump.jsonl']);
  });

  it('fails if the file does not exist', async function () {
    await runWithoutRoot(this, () =>
      rejects(writeDump(join(directory, 'new.jsonl'), 'one\n'), { code: 'EACCES' }),
    );
  });
});
