/**
 * Checks whether this machine can run the RocksDB binding: either the prebuilt one, or one from
 * `quorate compile-binding`. The check comes before the binding is loaded, because on a processor
 * without the prebuilt one's instructions the process would die of SIGILL, without any message.
 */
import { existsSync, readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { dirname, join } from 'node:path';

/** Thrown if RocksDB is needed but cannot run here. Commands then exit with code 2. */
export class UnsupportedPlatform extends Error {
  override readonly name = 'UnsupportedPlatform';

  constructor(problem: string) {
    super(
      `RocksDB cannot run here: ${problem}. To try Quorate without it, set QUORATE_ENGINE=memory ` +
        "(in quorate/testing: serverOptions: { engine: 'memory' }). Clients need no RocksDB",
    );
  }
}

export interface HostPlatform {
  /** The operating system and the architecture as Node.js names them, such as "linux x64". */
  readonly target: string;
  /** The version of glibc, or undefined with another C library. */
  readonly glibc: string | undefined;
  /** The processor's feature flags, or undefined if the system does not list them. */
  readonly cpuFlags: readonly string[] | undefined;
  readonly isBindingInstalled: boolean;
  /** True if `quorate compile-binding` has replaced the prebuilt binding. */
  readonly isBindingCompiled: boolean;
}

/**
 * The path of the compiled binding within the package "rocksdb", whose loader prefers it to the
 * prebuilt ones.
 */
export const compiledBindingPath = 'build/Release/system-rocksdb.node';
/**
 * The advice for a missing package "rocksdb". If no prebuilt binding loads, the package's install
 * script fails, and npm then removes the package.
 */
export const reinstallRemedy = 'install Quorate again with --include=optional --ignore-scripts';

/** The version of RocksDB that the package includes. */
const bundledVersion = '9.7.4';
/**
 * The releases of RocksDB that are known to read each other's files. Before adding one, run `npm
 * run test:arm64` with it.
 */
const testedReleases = ['9.7', '9.10'];
const glibcMin = '2.34';
/** RHEL 9 has the required glibc, but the binding also needs the libstdc++ of GCC 12. */
const distributionRemedy = 'use Debian 12, Ubuntu 22.04, RHEL 10 or newer';
const requiredCpuFlags = ['avx2', 'bmi2'];
const require = createRequire(import.meta.url);

/** Throws UnsupportedPlatform if `engine`, a value of `--engine`, cannot run here. Loads nothing. */
export function checkPlatform(engine: string | undefined): void {
  const problem = engine === 'memory' ? undefined : findPlatformProblem(detectHostPlatform());
  if (problem !== undefined) throw new UnsupportedPlatform(problem);
}

/** Loads the binding, or throws UnsupportedPlatform. */
export function requireBinding(): void {
  const problem = tryLoadBinding();
  if (problem !== undefined) throw new UnsupportedPlatform(problem);
}

/** Checks the platform and loads the binding. Returns the problem if either fails. */
export function tryLoadBinding(): string | undefined {
  const host = detectHostPlatform();
  const problem = findPlatformProblem(host);
  if (problem !== undefined) return problem;
  try {
    require('rocksdb');
    return findVersionProblem(readRocksDbVersion());
  } catch (error) {
    const reason = String(error).trim().split('\n', 1).join('');
    const failure = `its binding does not load (${reason})`;
    if (host.isBindingCompiled)
      return `${failure}: install the RocksDB library that it was compiled against, or run "quorate compile-binding" again`;
    return reason.includes('GLIBCXX') ? `${failure}: ${distributionRemedy}` : failure;
  }
}

/** Loads the binding, and returns its version of RocksDB. The platform must have been checked. */
export function readRocksDbVersion(): string {
  // A compiled binding asks its shared library, which may have been upgraded since the compilation.
  const binding = require('rocksdb/binding.js') as { readonly rocksdbVersion?: string };
  return binding.rocksdbVersion ?? bundledVersion;
}

/**
 * Returns an error message for an untested version of RocksDB, which may write files that the
 * tested ones cannot read.
 */
export function findVersionProblem(version: string): string | undefined {
  if (testedReleases.some((release) => version.startsWith(`${release}.`))) return undefined;
  return `this system has RocksDB ${version}, and Quorate accepts only ${testedReleases.join(' and ')}, whose files are known to be compatible: use Debian 13, or the image of Quorate's Dockerfile`;
}

export function findPlatformProblem(host: HostPlatform): string | undefined {
  if (host.isBindingCompiled) return undefined;
  const { target, glibc, cpuFlags = requiredCpuFlags } = host;
  const compileRemedy = `${host.isBindingInstalled ? '' : `${reinstallRemedy}, and then `}run "quorate compile-binding"`;
  if (target !== 'linux x64' && target !== 'darwin arm64') {
    const remedy = target.startsWith('linux ') ? compileRemedy : 'use a Linux container';
    return `its binding is prebuilt for Linux on x64 and macOS on arm64, and this Node.js is for ${target}: ${remedy}`;
  }
  if (target === 'linux x64') {
    if (glibc === undefined)
      return `it needs glibc ${glibcMin}, and this system has another C library, such as Alpine's musl: ${distributionRemedy}`;
    if (rankVersion(glibc) < rankVersion(glibcMin))
      return `it needs glibc ${glibcMin}, and this system has ${glibc}: ${distributionRemedy}`;
    const missing = requiredCpuFlags.filter((flag) => !cpuFlags.includes(flag));
    if (missing.length > 0)
      return `this processor lacks ${missing.map((flag) => flag.toUpperCase()).join(' and ')}: in a virtual machine, choose the CPU type "host" or x86-64-v3; otherwise ${compileRemedy}`;
  }
  if (host.isBindingInstalled) return undefined;
  return 'the optional package "rocksdb" is not installed: install Quorate again with --include=optional';
}

function rankVersion(version: string): number {
  const [major = 0, minor = 0] = version.split('.').map(Number);
  return major * 1000 + minor;
}

function detectHostPlatform(): HostPlatform {
  const cpuInfo = existsSync('/proc/cpuinfo') ? readFileSync('/proc/cpuinfo', 'latin1') : '';
  const directory = findBindingPackage();
  return {
    target: `${process.platform} ${process.arch}`,
    glibc: readGlibcVersion(),
    cpuFlags: /^flags\s*:(.*)$/m.exec(cpuInfo)?.[1]?.split(' '),
    isBindingInstalled: directory !== undefined,
    isBindingCompiled: directory !== undefined && existsSync(join(directory, compiledBindingPath)),
  };
}

function readGlibcVersion(): string | undefined {
  // A full report would look up the name of every open socket's address, which can take seconds.
  const before: unknown = Reflect.get(process.report, 'excludeNetwork');
  Reflect.set(process.report, 'excludeNetwork', true);
  const report = process.report.getReport() as { header: { glibcVersionRuntime?: string } };
  Reflect.set(process.report, 'excludeNetwork', before ?? false);
  return report.header.glibcVersionRuntime;
}

/** Returns the directory of the package "rocksdb", or undefined if it is not installed. */
export function findBindingPackage(): string | undefined {
  try {
    return dirname(require.resolve('rocksdb'));
  } catch {
    return undefined;
  }
}
