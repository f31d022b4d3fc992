/**
 * Loads the CLI from a bundle with a V8 code cache, which saves resolving, reading and compiling
 * hundreds of modules. `scripts/bundle-cli.ts` writes both files. The commands that scripts call most
 * often have a smaller bundle of their own, because a start reads and hashes or parses all of it.
 *
 * Invariant: V8 gets only the cache that the build has made of this bundle, on this version of
 * Node.js. A cache is executable code, and V8 compares little more than the length of its source,
 * so the cache file begins with the version and a digest of the bundle and the cached code. Without
 * a matching cache, V8 compiles the bundle.
 */
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { Script } from 'node:vm';

// An import would evaluate every export of these modules, which loads Web Crypto and file streams.
const { createHash } = process.getBuiltinModule('node:crypto');
const { existsSync, readFileSync } = process.getBuiltinModule('node:fs');

export type BundleName = 'quorate' | 'quorate-keys';

export const locateBundle = (name: BundleName): string =>
  join(import.meta.dirname, `${name}.bundle.js`);
export const locateCodeCache = (name: BundleName): string =>
  join(import.meta.dirname, `${name}.bundle.cache`);

/** The bundle `quorate-keys` has only these commands. It lacks `kv`, whose dump needs the code of backups. */
export const keyCommands: readonly string[] = ['get', 'put', 'del', 'lease', 'lock', 'elect'];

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

/** Returns the bundle that runs a command line, if any. A line without a command only prints help. */
export function chooseBundle(args: readonly string[]): BundleName | undefined {
  const command = args.find((arg) => !arg.startsWith('-'));
  if (command === undefined || unbundledCommands.has(command)) return undefined;
  const name = keyCommands.includes(command) ? 'quorate-keys' : 'quorate';
  const isUsable = process.env['QUORATE_UNBUNDLED'] !== '1' && existsSync(locateBundle(name));
  return isUsable ? name : undefined;
}

export function loadBundle(name: BundleName): LoadedBundle {
  const bundlePath = locateBundle(name);
  const source = readFileSync(bundlePath);
  const script = new Script(source.toString(), {
    // V8 keeps this name in the cache, so a full path would be that of the machine which built it.
    filename: `quorate/dist/src/cli/${name}.bundle.js`,
    cachedData: readCodeCache(locateCodeCache(name), source),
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
function readCodeCache(path: string, source: Buffer): Buffer | undefined {
  let file: Buffer;
  try {
    file = readFileSync(path);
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
