/**
 * Installs both packages into the project in toolchains/, and runs them against a real node with
 * the loaders, bundlers and test runners that applications use.
 */
import { expect } from 'chai';
import { build } from 'esbuild';
import { execFile } from 'node:child_process';
import {
  cpSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { projectRoot } from '../../../scripts/project-root.js';
import { startCluster, type TestCluster } from '../../../src/testing/index.js';
import { packPackage } from './packed-package.js';

const execute = promisify(execFile);
/** The result of toolchains/use-client.cjs. */
const expected = 'a number bc KV_DEADLINE level';
const expectedOfBoth = `${expected}\n${expected}\n`;
/** The application and the packages use one copy of these, as after `npm install`. */
const sharedLibraries = ['abstract-level', 'protobufjs'];

const typedProgram = `
import { connect } from 'quorate';
import { connect as connectClient, type KvStore } from 'quorate-client';
import { startCluster } from 'quorate/testing';

export const acceptsNumbers: number extends Parameters<KvStore<string>['put']>[1] ? true : false = false;

async function main(): Promise<void> {
  await using writer = connect();
  await using reader = connectClient();
  await writer.put('typed', typeof startCluster);
  const value: string | undefined = await reader.get('typed');
  console.log(value);
}
void main();
`;

describe('the installed packages', function () {
  this.timeout(300_000);
  let directory = '';
  let app = '';
  let cluster: TestCluster | undefined;

  async function runNode(...args: readonly string[]): Promise<string> {
    const env = {
      ...process.env,
      QUORATE_ENDPOINTS: cluster?.endpoints.join(),
      EXPECTED: expected,
    };
    return (await execute(process.execPath, args, { cwd: app, env, timeout: 120_000 })).stdout;
  }

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'quorate toolchains '));
    app = join(directory, 'app');
    cpSync(join(projectRoot, 'test/processes/compat/toolchains'), app, { recursive: true });
    const [full, client] = await Promise.all([
      packPackage(),
      runNode(join(projectRoot, 'dist/scripts/pack-client.js'), directory),
    ]);
    const flags = ['--ignore-scripts', '--prefer-offline', '--no-audit', '--no-fund'];
    await execute('npm', ['install', ...flags, client.trim()], { cwd: app });
    // The server's dependencies take long to install, which installed.test.ts covers. Here they are linked.
    await execute('tar', ['-xzf', full], { cwd: directory });
    renameSync(join(directory, 'package'), join(app, 'node_modules/quorate'));
    const manifest = readFileSync(join(projectRoot, 'package.json'), 'utf8');
    const { dependencies } = JSON.parse(manifest) as { readonly dependencies: object };
    for (const name of [...Object.keys(dependencies), 'rocksdb']) {
      if (sharedLibraries.includes(name)) continue;
      const link = join(app, 'node_modules/quorate/node_modules', name);
      mkdirSync(dirname(link), { recursive: true });
      symlinkSync(join(projectRoot, 'node_modules', name), link);
    }
    cluster = await startCluster({ nodes: 1, shards: 1 });
  });

  after(async () => {
    await cluster?.close();
    rmSync(directory, { recursive: true, force: true });
  });

  it("leave the application's protobufjs alone, and have one copy of each class", async () => {
    expect(await runNode('shared-state.mjs')).to.equal(expectedOfBoth);
  });

  for (const [format, file] of [
    ['esm', 'application.mjs'],
    ['cjs', 'application.cjs'],
  ] as const) {
    it(`run in a program of the format ${format}`, async () => {
      expect(await runNode(file)).to.equal(expectedOfBoth);
    });

    it(`run in a minified esbuild bundle of the format ${format}, without node_modules`, async () => {
      const outfile = join(directory, file);
      const options = { bundle: true, minify: true, platform: 'node', format, outfile } as const;
      const { warnings } = await build({ ...options, entryPoints: [join(app, file)] });
      expect(warnings).to.deep.equal([]);
      expect(await runNode(outfile)).to.equal(expectedOfBoth);
    });
  }

  it('run under Jest without a configuration', async () => {
    const flags = ['--json', '--testTimeout=60000', '--cacheDirectory', join(directory, 'cache')];
    const report = await runNode('node_modules/.bin/jest', ...flags, 'jest.spec');
    expect(JSON.parse(report)).to.include({ numPassedTests: 5, success: true });
  });

  it('run under Vitest with fake timers', async () => {
    const flags = ['--reporter=json', '--testTimeout=60000'];
    const report = await runNode('node_modules/.bin/vitest', 'run', ...flags, 'vitest.spec');
    expect(JSON.parse(report)).to.include({ numPassedTests: 2, success: true });
  });

  it('compile and run as both kinds of TypeScript module with node16', async () => {
    const files = ['typed.cts', 'typed.mts'];
    for (const file of files) writeFileSync(join(app, file), typedProgram);
    const strict = ['--strict', '--module', 'node16', '--target', 'es2022', '--lib', 'es2022'];
    const types = ['--typeRoots', join(projectRoot, 'node_modules/@types'), '--types', 'node'];
    // Without --skipLibCheck, the compiler also reports a declaration file that a package lacks.
    await runNode('node_modules/.bin/tsc', ...strict, ...types, ...files);
    for (const file of ['typed.cjs', 'typed.mjs'])
      expect(await runNode(file)).to.equal('function\n');
  });
});
