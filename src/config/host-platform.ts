/**
 * Checks whether this machine can run the prebuilt RocksDB binding. The check comes before the
 * binding is loaded, because on a processor without its instructions the process would die of
 * SIGILL, without any message.
 */
import { existsSync, readFileSync } from 'node:fs';
import { createRequire } from 'node:module';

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
}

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
  const problem = findPlatformProblem(detectHostPlatform());
  if (problem !== undefined) return problem;
  try {
    require('rocksdb');
    return undefined;
  } catch (error) {
    const reason = String(error).trim().split('\n', 1).join('');
    const remedy = reason.includes('GLIBCXX') ? `: ${distributionRemedy}` : '';
    return `its binding does not load (${reason})${remedy}`;
  }
}

export function findPlatformProblem(host: HostPlatform): string | undefined {
  const { target, glibc, cpuFlags = requiredCpuFlags } = host;
  if (target !== 'linux x64' && target !== 'darwin arm64')
    return `it is built for Linux on x64 and macOS on arm64, and this Node.js is for ${target}`;
  if (target === 'linux x64') {
    if (glibc === undefined)
      return `it needs glibc ${glibcMin}, and this system has another C library, such as Alpine's musl: ${distributionRemedy}`;
    if (rankVersion(glibc) < rankVersion(glibcMin))
      return `it needs glibc ${glibcMin}, and this system has ${glibc}: ${distributionRemedy}`;
    const missing = requiredCpuFlags.filter((flag) => !cpuFlags.includes(flag));
    if (missing.length > 0)
      return `this processor lacks ${missing.map((flag) => flag.toUpperCase()).join(' and ')}: in a virtual machine, choose the CPU type "host" or x86-64-v3`;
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
  return {
    target: `${process.platform} ${process.arch}`,
    glibc: readGlibcVersion(),
    cpuFlags: /^flags\s*:(.*)$/m.exec(cpuInfo)?.[1]?.split(' '),
    isBindingInstalled: isInstalled('rocksdb'),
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

function isInstalled(name: string): boolean {
  try {
    require.resolve(name);
    return true;
  } catch {
    return false;
  }
}
