/**
 * Runs `quorate compile-binding` with a real compiler, in a copy of the installation. RocksDB and the
 * binding's source are small fakes here. `npm run test:arm64` compiles the real ones.
 */
import { expect } from 'chai';
import { spawnSync } from 'node:child_process';
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { copyBindingSource, copyInstallation } from '../../../scripts/copy-installation.js';
import { compiledBindingPath } from '../../../src/config/host-platform.js';

const server = 'server --cluster-id c --data-directory data --join 127.0.0.1:1';

/** The fake library takes its version from the environment, as if it had been upgraded. */
const buildHeader = (major: number, minor: number): string => `
#include <cstdlib>
#include <string_view>
#define ROCKSDB_MAJOR ${major}
#define ROCKSDB_MINOR ${minor}
#define ROCKSDB_PATCH 0
namespace rocksdb {
inline std::string_view GetRocksVersionAsString(bool) { return std::getenv("LIBRARY_VERSION"); }
}`;

describe('quorate compile-binding', function () {
  this.timeout(120_000);
  let root = '';
  const inPackage = (path: string): string => join(root, 'node_modules/rocksdb', path);

  function expectRun(
    line: string,
    code: number,
    words: string,
    variables: NodeJS.ProcessEnv = {},
  ): void {
    const env = { ...process.env, CXXFLAGS: '-I. -L.', LIBRARY_VERSION: '9.10.0', ...variables };
    const { status, stdout, stderr } = spawnSync(
      process.execPath,
      ['dist/src/cli/quorate.js', ...line.split(' ')],
      { cwd: root, env, encoding: 'utf8', timeout: 60_000 },
    );
    expect(stdout + stderr)
      .to.contain(words)
      .and.not.contain('    at ');
    expect(status).to.equal(code);
  }

  function writeSource(body: string): void {
    writeFileSync(inPackage('binding.cc'), `#include <napi-macros.h>\nNAPI_INIT() { ${body} }\n`);
  }

  before(function () {
    root = mkdtempSync(join(tmpdir(), 'quorate-test-'));
    if (process.platform !== 'linux' || spawnSync('g++', ['--version']).status !== 0) this.skip();
    copyInstallation(root);
    mkdirSync(join(root, 'rocksdb'));
    writeFileSync(join(root, 'librocksdb.a'), '!<arch>\n');
  });
  beforeEach(() => {
    rmSync(inPackage(''), { recursive: true, force: true });
    copyBindingSource(root);
    writeSource('');
    writeFileSync(join(root, 'rocksdb/version.h'), buildHeader(9, 10));
  });
  after(() => {
    rmSync(root, { recursive: true, force: true });
  });

  it('names the package that is missing', () => {
    expectRun('compile-binding', 2, 'install g++', { CXX: './absent' });
    expectRun('compile-binding', 2, 'install librocksdb-dev', { CXXFLAGS: '-nostdinc' });
    rmSync(inPackage(''), { recursive: true });
    expectRun('compile-binding', 2, '--ignore-scripts');
  });

  it('installs nothing if the headers or the library have an untested version', () => {
    expectRun('compile-binding', 2, 'has RocksDB 9.11.1', { LIBRARY_VERSION: '9.11.1' });
    writeFileSync(join(root, 'rocksdb/version.h'), buildHeader(7, 8));
    expectRun('compile-binding', 2, 'has RocksDB 7.8.0');
    expect(existsSync(inPackage(compiledBindingPath))).to.equal(false);
  });

  it('D357: writes a binding with which the server refuses an upgraded library, before it touches any data', () => {
    expectRun('compile-binding', 0, compiledBindingPath);
    expectRun(server, 2, 'has RocksDB 10.2.1', { LIBRARY_VERSION: '10.2.1' });
    expect(existsSync(join(root, 'data'))).to.equal(false);
  });

  it('replaces a binding that does not load, but only by one that compiles and loads', () => {
    mkdirSync(inPackage('build/Release'), { recursive: true });
    writeFileSync(inPackage(compiledBindingPath), '');
    expectRun(server, 2, 'run "quorate compile-binding" again');
    const files = readdirSync(inPackage(''));
    writeSource('not C++');
    expectRun('compile-binding', 1, 'failed with exit code 1');
    writeSource('void absent(); absent();');
    expectRun('compile-binding', 1, 'undefined symbol');
    expect(statSync(inPackage(compiledBindingPath)).size).to.equal(0);
    writeSource('');
    expectRun('compile-binding', 0, 'wrote');
    expect(statSync(inPackage(compiledBindingPath)).size).to.be.above(0);
    expect(readdirSync(inPackage(''))).to.deep.equal(files);
  });
});
