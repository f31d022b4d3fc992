/** Runs the terminal sessions and the TypeScript examples of the guides against `quorate dev`. */
import { expect } from 'chai';
import { execFile, spawnSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { listDeclaredModules } from '../../../scripts/bundle-declarations.js';
import { projectRoot } from '../../../scripts/project-root.js';
import { Reader, splitSession } from '../support/page-examples.js';

/** Returns the code of each `@example` in the declaration files that the client's package ships. */
function readDeclaredExamples(extension: string): readonly string[] {
  return listDeclaredModules('dist/src/client/index')
    .map((module) => readFileSync(join(projectRoot, `${module}.${extension}`), 'utf8'))
    .flatMap((declarations) => [...declarations.matchAll(/@example\n(.*?) *\*\//gs)])
    .map(([, code = '']) => code.replace(/^ *\* ?/gm, ''));
}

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

  /** Compiles and runs a program, in which the comment after each `console.log` is its output. */
  async function runProgram(code: string): Promise<void> {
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
  }

  // A block that imports `connect` begins a program, which the following blocks continue.
  for (const page of ['develop/client.md', 'develop/transactions.md'])
    it(`compile, and print what the comments of ${page} say`, async () => {
      for (const program of readCode(page, 'ts').split(/^(?=import \{ connect \})/m))
        await runProgram(program);
    });

  it("compile, and print what the @example comments of the client's declarations say", async () => {
    const examples = readDeclaredExamples('d.ts');
    expect(examples).to.have.length.above(20);
    expect(readDeclaredExamples('d.cts')).to.deep.equal(examples);
    const program = [
      "import { connect, QuorateClient } from 'quorate';",
      'const kv = connect();',
      ...examples.map((example) => `{\n${example}}`),
      'kv.close();',
    ];
    await runProgram(reader.replacePorts(program.join('\n')));
  });
});
