/**
 * `quorate compile-binding` compiles the C++ source of the package "rocksdb" against the system's
 * RocksDB library. It calls the compiler directly, because the package's own binding.gyp hard-codes
 * x64 instructions and library paths.
 */
import { spawnSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, renameSync, rmSync } from 'node:fs';
import { createRequire } from 'node:module';
import { dirname, join } from 'node:path';
import { Command } from 'commander';
import { UsageError } from '../runtime/command-errors.js';
import {
  compiledBindingPath,
  findBindingPackage,
  findVersionProblem,
  reinstallRemedy,
} from '../config/host-platform.js';
import { messageOf } from '../runtime/errors.js';

/**
 * C++ source that is only preprocessed. The resulting macros show which headers the compiler finds,
 * and their version of RocksDB.
 */
const probeSource = `
#if __has_include(<node_api.h>)
#define QUORATE_HAS_NODE_HEADERS 1
#endif
#if __has_include(<rocksdb/version.h>)
#include <rocksdb/version.h>
#endif
`;

/**
 * The C++ source of the binding. It wraps the package's source in an entry point that also exports
 * the version of RocksDB.
 */
const bindingSource = `
#define NAPI_VERSION 8
#include <node_api.h>
#include <rocksdb/version.h>
#undef NAPI_MODULE
#define NAPI_MODULE(name, initialize)
#include <binding.cc>

NAPI_MODULE_INIT() {
  napi_macros_init(env, exports);
  const auto text = rocksdb::GetRocksVersionAsString(true);
  napi_value version;
  NAPI_STATUS_THROWS(napi_create_string_utf8(env, text.data(), text.size(), &version));
  NAPI_STATUS_THROWS(napi_set_named_property(env, exports, "rocksdbVersion", version));
  return exports;
}
`;

export function compileBindingCommand(): Command {
  return new Command('compile-binding')
    .addHelpText(
      'after',
      `
Needs a C++20 compiler and the headers of RocksDB and Node.js. On Debian 13, install g++ and
librocksdb-dev. CXX names another compiler, and CXXFLAGS adds flags, such as -I and -L.
Writes into node_modules/rocksdb/build, so run it again after each installation of Quorate.
Exit code 2 if something is missing, or if Quorate does not accept the version of RocksDB.`,
    )
    .action(() => {
      if (process.platform !== 'linux')
        throw new UsageError('the binding can be compiled only on Linux');
      const directory = findBindingPackage();
      if (directory === undefined)
        throw new UsageError(`the optional package "rocksdb" is not installed: ${reinstallRemedy}`);
      console.log(`compiling against RocksDB ${checkHeaders()}, which can take a minute`);
      console.log(`wrote ${installBinding(directory)}`);
    });
}

/** Returns the version of RocksDB's headers. Throws if it is untested, or if headers are missing. */
function checkHeaders(): string {
  const macros = runCompiler(probeSource, ['-E', '-dM']);
  const readMacro = (name: string): string | undefined =>
    new RegExp(`^#define ${name} (\\d+)`, 'm').exec(macros)?.[1];
  const parts = ['ROCKSDB_MAJOR', 'ROCKSDB_MINOR', 'ROCKSDB_PATCH'].map(readMacro);
  const missing: string[] = [];
  if (parts.includes(undefined)) missing.push('librocksdb-dev');
  if (readMacro('QUORATE_HAS_NODE_HEADERS') === undefined) missing.push('libnode-dev');
  if (missing.length > 0)
    throw new UsageError(
      `header files are missing: on Debian 13, install ${missing.join(' and ')}`,
    );
  const version = parts.join('.');
  checkVersion(version);
  return version;
}

function checkVersion(version: string): void {
  const problem = findVersionProblem(version);
  if (problem !== undefined) throw new UsageError(problem);
}

/**
 * Compiles the binding of the package in `directory`, and returns its path. The file is renamed into
 * place only after it has loaded, so a failure leaves the previous binding intact.
 */
function installBinding(directory: string): string {
  const require = createRequire(join(directory, 'package.json'));
  const includes = [directory, dirname(require.resolve('napi-macros'))].map((path) => `-I${path}`);
  const scratch = createScratchDirectory(directory);
  try {
    const output = join(scratch, 'binding.node');
    // With "-z now", a symbol that the library lacks fails the load instead of a later request.
    const linkFlags = ['-shared', '-Wl,-z,now', '-lrocksdb', '-o', output];
    runCompiler(bindingSource, ['-O2', '-fPIC', '-w', ...includes, ...linkFlags]);
    checkVersion((require(output) as { readonly rocksdbVersion: string }).rocksdbVersion);
    const target = join(directory, compiledBindingPath);
    mkdirSync(dirname(target), { recursive: true });
    renameSync(output, target);
    return target;
  } finally {
    rmSync(scratch, { recursive: true });
  }
}

function createScratchDirectory(parent: string): string {
  try {
    return mkdtempSync(join(parent, 'compile-'));
  } catch (cause) {
    throw new Error(`${messageOf(cause)}: this command must be able to write to ${parent}`, {
      cause,
    });
  }
}

/** Runs the compiler on `source`, and returns its standard output. Its diagnostics go to the user. */
function runCompiler(source: string, flags: readonly string[]): string {
  const readWords = (name: string): readonly string[] => process.env[name]?.match(/\S+/g) ?? [];
  const [compiler = 'g++', ...compilerArgs] = readWords('CXX');
  const nodeHeaders = join(process.execPath, '../../include/node');
  const args = ['-std=c++20', `-I${nodeHeaders}`, '-xc++', '-', '-xnone', ...flags];
  const { error, status, signal, stdout } = spawnSync(
    compiler,
    [...compilerArgs, ...args, ...readWords('CXXFLAGS')],
    { input: source, encoding: 'utf8', stdio: ['pipe', 'pipe', 'inherit'] },
  );
  if (status === 0) return stdout;
  if (status === null && signal === null)
    throw new UsageError(
      `the C++ compiler does not start (${messageOf(error)}): on Debian 13, install g++ and librocksdb-dev`,
    );
  throw new Error(`${compiler} failed with ${signal ?? `exit code ${status}`}`);
}
