/** Runs the terminal sessions and the TypeScript examples of the guides against `quorate dev`. */
import { expect } from 'chai';
import { execFile, spawnSync } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { projectRoot } from '../../../scripts/project-root.js';
import { Reader, splitSession } from '../support/page-examples.js';

describe('the examples of the guides', function () {
  this.timeout(120_000);
  let reader: Reader;

  before(async () => {
    reader = await Reader.create();
    await reader.start('npx quorate dev').read((output) => output.includes('serving until'));
  });
  after(() => reader.close());

  const readCode = (page: string, language: string): string =>
    reader
      .readBlocks(page)
      .flatMap((block) => (block.language === language ? [block.text] : []))
      .join('');

  async function runSessions(page: string): Promise<void> {
    const commands = splitSession(readCode(page, 'console'));
    expect(commands).to.have.length.above(1);
    for (const { command, output } of commands) await reader.start(command).expectEnd(output);
  }

  for (const page of [
    'concepts/keys-and-slots.md',
    'concepts/choosing.md',
    'develop/redis.md',
    'develop/redis-behaviour.md',
    'develop/coordination.md',
  ])
    it(`print what ${page} shows`, () => runSessions(page));

  it('print what develop/grpc.md shows for grpcurl', async function () {
    if (spawnSync('grpcurl', ['-version']).status !== 0) return this.skip();
    await runSessions('develop/grpc.md');
  });

  // The blocks of a page form one program, and the comment after each `console.log` is its output.
  for (const page of ['develop/client.md', 'develop/transactions.md', 'develop/delete-range.md'])
    it(`compile, and print what the comments of ${page} say`, async () => {
      const code = readCode(page, 'ts');
      writeFileSync(join(reader.directory, 'guide.mts'), code);
      const tsc = join(projectRoot, 'node_modules/typescript-native/bin/tsc');
      const options = ['--strict', '--skipLibCheck', '--module', 'nodenext', '--target', 'es2022'];
      const types = ['--typeRoots', join(projectRoot, 'node_modules/@types'), '--types', 'node'];
      await promisify(execFile)(process.execPath, [tsc, ...options, ...types, 'guide.mts'], {
        cwd: reader.directory,
      });
      const lines = Array.from(code.matchAll(/console\.log\(.*\/\/ (.*)$/gm), ([, line]) => line);
      expect(lines).to.have.length.above(2);
      await reader.start('node guide.mjs').expectEnd(lines.join('\n'));
    });
});
