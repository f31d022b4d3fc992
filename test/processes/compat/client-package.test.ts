/** Installs the `quorate-client` package into an empty project, and checks its content. toolchains.test.ts runs it. */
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

interface Manifest {
  readonly version: string;
  readonly dependencies: Readonly<Record<string, string>>;
}

const execute = promisify(execFile);

const readManifest = (directory: string): Manifest =>
  JSON.parse(readFileSync(join(directory, 'package.json'), 'utf8')) as Manifest;

const exportsProgram = `
require.resolve('quorate-client/proto/quorate/v1/kv.proto');
require.resolve('quorate-client/proto/service-config.json');
require.resolve('quorate-client/package.json');
console.log(JSON.stringify(Object.keys(require('quorate-client'))));
`;

describe('the quorate-client package', function () {
  this.timeout(300_000);
  let directory = '';
  let app = '';

  async function runProgram(file: string, code: string): Promise<string> {
    writeFileSync(join(app, file), code);
    return (await execute(process.execPath, [file], { cwd: app })).stdout;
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
  });

  after(() => {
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
    expect(installed.dependencies).to.have.all.keys('abstract-level');
    expect(dependencies).to.include(installed.dependencies);
  });

  it('exports the client API of quorate, the .proto files and package.json', async () => {
    const names: unknown = JSON.parse(await runProgram('exports.cjs', exportsProgram));
    expect(names).to.deep.equal(Object.keys(client));
  });
});
