/** Installs the `quorate-client` package into an empty project, and runs it against a real node. */
import { expect } from 'chai';
import { execFile } from 'node:child_process';
import {
  lstatSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { projectRoot } from '../../../scripts/project-root.js';
import * as client from '../../../src/client/index.js';
import { startCluster, type TestCluster } from '../../../src/testing/index.js';

interface Manifest {
  readonly version: string;
  readonly dependencies: Readonly<Record<string, string>>;
}

const execute = promisify(execFile);

const readManifest = (directory: string): Manifest =>
  JSON.parse(readFileSync(join(directory, 'package.json'), 'utf8')) as Manifest;

const esmProgram = `
import { connect } from 'quorate-client';

const kv = connect({ endpoints: process.argv.slice(2) });
await kv.put('esm', 'hello');
console.log(await kv.get('esm'), await kv.redis('GET', 'esm'));
kv.close();
`;

const commonJsProgram = `
const { connect } = require('quorate-client');

async function main() {
  const kv = connect({ endpoints: process.argv.slice(2) });
  await kv.put('cjs', 'hello');
  console.log(await kv.get('cjs'));
  kv.close();
}
main();
`;

const exportsProgram = `
require.resolve('quorate-client/proto/quorate/v1/kv.proto');
require.resolve('quorate-client/package.json');
console.log(JSON.stringify(Object.keys(require('quorate-client'))));
`;

const typedProgram = `
import { connect, type ConnectOptions } from 'quorate-client';

const options: ConnectOptions = { endpoints: ['127.0.0.1:7400'] };
const kv = connect(options);
export const value: string | undefined = await kv.get('greeting');
export const acceptsNumbers: number extends Parameters<typeof kv.put>[1] ? true : false = false;
`;

describe('the quorate-client package', function () {
  this.timeout(300_000);
  let directory = '';
  let app = '';
  let cluster: TestCluster | undefined;

  async function runProgram(file: string, code: string): Promise<string> {
    writeFileSync(join(app, file), code);
    const args = [file, ...(cluster?.endpoints ?? [])];
    return (await execute(process.execPath, args, { cwd: app })).stdout;
  }

  before(async () => {
    // The name contains spaces, to test that the package finds its .proto files in such a path.
    directory = mkdtempSync(join(tmpdir(), 'quorate client package '));
    app = join(directory, 'app');
    // Run the script directly, because `npm run` would rebuild files that other tests are reading.
    const script = join(projectRoot, 'dist/scripts/pack-client.js');
    const { stdout } = await execute(process.execPath, [script, join(directory, 'packed')]);
    mkdirSync(app);
    writeFileSync(join(app, 'package.json'), '{}');
    const flags = ['--ignore-scripts', '--prefer-offline', '--no-audit', '--no-fund'];
    await execute('npm', ['install', ...flags, stdout.trim()], { cwd: app });
    cluster = await startCluster({ nodes: 1 });
  });

  after(async () => {
    await cluster?.close();
    rmSync(directory, { recursive: true, force: true });
  });

  it('installs in under 20 MiB, without native code', () => {
    const paths = readdirSync(app, { recursive: true, encoding: 'utf8' });
    expect(paths).to.include.members([
      'node_modules/quorate-client/LICENSE',
      'node_modules/quorate-client/README.md',
    ]);
    expect(paths.filter((path) => path.endsWith('.node'))).to.deep.equal([]);
    const bytes = paths.reduce((sum, path) => sum + lstatSync(join(app, path)).size, 0);
    expect(bytes).to.be.below(20 * 1024 * 1024);
  });

  it('has the version of quorate, and pins only the dependencies of the client', () => {
    const { version, dependencies } = readManifest(projectRoot);
    const installed = readManifest(join(app, 'node_modules/quorate-client'));
    expect(installed.version).to.equal(version);
    expect(installed.dependencies).to.have.all.keys('abstract-level', 'protobufjs');
    expect(dependencies).to.include(installed.dependencies);
  });

  it('exports the client API of quorate, the .proto files and package.json', async () => {
    const names: unknown = JSON.parse(await runProgram('exports.cjs', exportsProgram));
    expect(names).to.deep.equal(Object.keys(client));
  });

  it('writes and reads a key from an ES module', async () => {
    expect(await runProgram('program.mjs', esmProgram)).to.equal('hello hello\n');
  });

  it('writes and reads a key from a program that uses require()', async () => {
    expect(await runProgram('program.cjs', commonJsProgram)).to.equal('hello\n');
  });

  it('has complete declarations that reject a value of the wrong type', async () => {
    writeFileSync(join(app, 'typed.mts'), typedProgram);
    const tsc = join(projectRoot, 'node_modules/typescript/bin/tsc');
    const strict = ['--noEmit', '--strict', '--module', 'nodenext', '--target', 'es2022'];
    const types = ['--typeRoots', join(projectRoot, 'node_modules/@types'), '--types', 'node'];
    // Without --skipLibCheck, the compiler also reports a .d.ts file that the package lacks.
    const args = [tsc, ...strict, ...types, '--lib', 'es2022', 'typed.mts'];
    expect((await execute(process.execPath, args, { cwd: app })).stdout).to.equal('');
  });
});
