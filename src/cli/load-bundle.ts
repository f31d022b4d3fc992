/**
 * Loads the CLI from one bundle with a V8 code cache, which saves resolving, reading and compiling
 * hundreds of modules. `scripts/bundle-cli.ts` writes both files.
 *
 * Invariant: V8 gets only the cache that the build has made of this bundle, on this version of
 * Node.js. A cache is executable code, and V8 compares little more than the length of its source,
 * so the cache file begins with the version and a digest of the bundle and the cached code. Without
 * a matching cache, V8 compiles the bundle.
 */
import { createHash } from 'node:crypto';
import { existsSync, readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { Script } from 'node:vm';

export const bundlePath = join(import.meta.dirname, 'quorate.bundle.js');
export const codeCachePath = join(import.meta.dirname, 'quorate.bundle.cache');
/** Releases of Node.js patch V8 without changing the version that V8 checks, so the release counts. */
const runtimeLine = Buffer.from(
  `${process.version} ${process.versions.v8} ${process.platform} ${process.arch}\n`,
);
const digestBytes = 32;

/**
 * These commands always run the separate modules. `server` and `recover` share classes with the
 * modules of a node, of which a bundle would have copies. `probe` loads too little to gain anything.
 */
const unbundledCommands: ReadonlySet<string> = new Set(['server', 'recover', 'probe']);

interface BundleExports {
  readonly runProcess: () => Promise<void>;
  /** The build calls this, so that V8 compiles the functions that belong in the cache. */
  readonly warmUp: () => Promise<void>;
}

/** The bundle is one function expression of this type. */
type BundleFunction = (
  require: NodeJS.Require,
  filename: string,
  importModule: (specifier: string) => Promise<unknown>,
) => BundleExports;

interface LoadedBundle {
  readonly exports: BundleExports;
  readonly isCacheUsed: boolean;
  /** Returns the content of a cache file with all functions that V8 has compiled so far. */
  readonly createCodeCache: () => Buffer;
}

/** Returns whether to run a command line from the bundle. One without a command only prints help. */
export function shouldUseBundle(args: readonly string[]): boolean {
  const command = args.find((arg) => !arg.startsWith('-'));
  if (command === undefined || unbundledCommands.has(command)) return false;
  return process.env['QUORATE_UNBUNDLED'] !== '1' && existsSync(bundlePath);
}

export function loadBundle(): LoadedBundle {
  const source = readFileSync(bundlePath);
  const script = new Script(source.toString(), {
    // V8 keeps this name in the cache, so a full path would be that of the machine which built it.
    filename: 'quorate/dist/src/cli/quorate.bundle.js',
    cachedData: readCodeCache(source),
  });
  const evaluate = script.runInThisContext() as BundleFunction;
  return {
    // A script cannot call `import()` without an experimental option, so this module does it.
    exports: evaluate(createRequire(bundlePath), bundlePath, (specifier) => import(specifier)),
    isCacheUsed: script.cachedDataRejected === false,
    createCodeCache: () => {
      const code = script.createCachedData();
      return Buffer.concat([runtimeLine, computeDigest(source, code), code]);
    },
  };
}

/** Returns undefined if the cache is unreadable, damaged, or made for other code or another Node.js. */
function readCodeCache(source: Buffer): Buffer | undefined {
  let file: Buffer;
  try {
    file = readFileSync(codeCachePath);
  } catch {
    return undefined;
  }
  if (!file.subarray(0, runtimeLine.length).equals(runtimeLine)) return undefined;
  const codeOffset = runtimeLine.length + digestBytes;
  const code = file.subarray(codeOffset);
  const digest = file.subarray(runtimeLine.length, codeOffset);
  return computeDigest(source, code).equals(digest) ? code : undefined;
}

function computeDigest(source: Buffer, code: Buffer): Buffer {
  return createHash('sha256').update(source).update(code).digest();
}
