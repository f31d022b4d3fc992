/**
 * Bundles the CLI into two files, and writes V8's code cache for each. Part of `npm run build`.
 * `src/cli/load-bundle.ts` loads them.
 */
import { dirname, resolve } from 'node:path';
import { build, type Plugin } from 'esbuild';
import {
  keyCommands,
  loadBundle,
  locateBundle,
  locateCodeCache,
  type BundleName,
} from '../src/cli/load-bundle.js';
import { formatLicenses, formatSpecifier, keepModuleLocations, replaceFile } from './bundling.js';
import { projectRoot } from './project-root.js';

const bundleDirectory = dirname(locateBundle('quorate'));

/** A warm-up loads what the common commands load. It runs no command, and so needs no server. */
const warmUps: Readonly<Record<BundleName, string>> = {
  quorate: `
    (await (await import('./program.js')).loadFullProgram()).helpInformation();
    await import('./backup/repository-commands.js');`,
  'quorate-keys': `
    for (const name of ${JSON.stringify(keyCommands)})
      (await (await import('./program.js')).loadProgramFor([name])).helpInformation();`,
};

/** Leaves out the modules of all commands but `keyCommands`, which `program.ts` imports on demand. */
const omitOtherCommands: Plugin = {
  name: 'omit-other-commands',
  setup: (bundler) => {
    bundler.onResolve({ filter: /^\.\// }, ({ kind, path, importer }) =>
      kind === 'dynamic-import' &&
      importer === resolve(bundleDirectory, 'program.js') &&
      !/^\.\/(kv\/kv-commands|coordination\/)/.test(path)
        ? { path, external: true }
        : undefined,
    );
  },
};

/** Few commands need these large libraries, and every command would pay for reading them. */
const externalLibraries = [
  '@peculiar/x509',
  'hdr-histogram-js',
  'ioredis',
  'reflect-metadata',
  'rocksdb',
  'undici',
];

/** These modules stay outside: AWS' SDK for its size, and the others because only unbundled commands load them. */
const importInsteadOfBundling: Plugin = {
  name: 'import-instead-of-bundling',
  setup: (bundler) => {
    const filter = /^\.\.?\/(aws-provider|main|recovery)\.js$/;
    bundler.onResolve({ filter }, ({ kind, path, resolveDir }) =>
      kind === 'dynamic-import'
        ? { path: formatSpecifier(bundleDirectory, resolve(resolveDir, path)), external: true }
        : undefined,
    );
  },
};

/** Turns a CommonJS module into the function expression that `loadBundle` calls. */
function wrapInFunction(code: string): string {
  const body = code.replaceAll(/(await|=>) import\(/g, '$1 importModule(');
  const unsupported = body.split('\n').find((line) => /^(?! *\/\/).*\bimport\(/.test(line));
  if (unsupported !== undefined)
    throw new Error(`the CLI's bundle supports import() only after await or =>: ${unsupported}`);
  return [
    '(function (require, __filename, importModule) {',
    '"use strict";',
    'const module = {};',
    body,
    'return module.exports;',
    '});\n',
  ].join('\n');
}

async function writeBundle(name: BundleName, plugins: readonly Plugin[]): Promise<void> {
  const contents = `export { runProcess } from './run-process.js';
    export async function warmUp() {${warmUps[name]}}`;
  const { outputFiles, metafile } = await build({
    absWorkingDir: projectRoot,
    stdin: { contents, resolveDir: bundleDirectory },
    bundle: true,
    format: 'cjs',
    platform: 'node',
    external: externalLibraries,
    metafile: true,
    write: false,
    plugins: [...plugins, importInsteadOfBundling, keepModuleLocations(bundleDirectory, 'cjs')],
  });
  const code = wrapInFunction(outputFiles.map(({ text }) => text).join(''));
  replaceFile(locateBundle(name), code + formatLicenses(metafile));

  // V8 accepts a cache only under the flags that it was made with, so this process must set none.
  const bundle = loadBundle(name);
  await bundle.exports.warmUp();
  replaceFile(locateCodeCache(name), bundle.createCodeCache());
}

await writeBundle('quorate', []);
await writeBundle('quorate-keys', [omitOtherCommands]);
