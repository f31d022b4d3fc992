/**
 * Bundles the modules of a running node into one file, which `src/main.ts` loads in their place.
 * Part of `npm run build`. Libraries stay outside, and worker threads load the separate modules.
 *
 * Invariant: the bundle copies no module of `src/main.ts`, so `instanceof` and module state work as
 * without a bundle. For example, `src/main.ts` imports `errors.js`, so the bundle imports it too.
 */
import { join, resolve } from 'node:path';
import { build, type BuildOptions, type Plugin } from 'esbuild';
import { formatSpecifier, keepModuleLocations, replaceFile } from './bundling.js';
import { projectRoot } from './project-root.js';

const bundleDirectory = join(projectRoot, 'dist/src/node');
const bundlePath = join(bundleDirectory, 'node.bundle.js');
const commonOptions = {
  absWorkingDir: projectRoot,
  bundle: true,
  format: 'esm',
  platform: 'node',
  legalComments: 'inline',
  packages: 'external',
  write: false,
} as const satisfies BuildOptions;

/** Lists the modules that `src/main.ts` has loaded before it loads a node. */
async function listEntryModules(): Promise<ReadonlySet<string>> {
  const skipLazyImports: Plugin = {
    name: 'skip-lazy-imports',
    setup: (bundler) => {
      bundler.onResolve({ filter: /^\./ }, ({ kind }) =>
        kind === 'dynamic-import' ? { external: true } : undefined,
      );
    },
  };
  const { metafile } = await build({
    ...commonOptions,
    entryPoints: ['dist/src/main.js'],
    metafile: true,
    plugins: [skipLazyImports],
  });
  return new Set(Object.keys(metafile.inputs).map((path) => join(projectRoot, path)));
}

const importInsteadOfBundling = (modules: ReadonlySet<string>): Plugin => ({
  name: 'import-instead-of-bundling',
  setup: (bundler) => {
    bundler.onResolve({ filter: /^\./ }, ({ path, resolveDir }) => {
      const file = resolve(resolveDir, path);
      return modules.has(file)
        ? { path: formatSpecifier(bundleDirectory, file), external: true }
        : undefined;
    });
  },
});

/**
 * Moves all code but the imports into one function. V8 treats a function's unchanged variables as
 * constants, whereas it checks a module's functions, classes and imports at every use. The tests
 * call that function again, to get modules with fresh state from code that is already compiled.
 */
function wrapInFunction(code: string): string {
  const importPattern = /^import [^;]*;\n/gm;
  const [, body, exportedNames] = /^([^]*\n)export (\{[^}]*\});\n$/.exec(code) ?? [];
  if (body === undefined) throw new Error('the bundle does not end with its exports');
  return [
    body.match(importPattern)?.join(''),
    // The parentheses make V8 compile the function at once, instead of parsing it twice.
    'export const evaluateModules = (function () {',
    body.replace(importPattern, ''),
    `return ${exportedNames};\n});`,
    `export const ${exportedNames} = evaluateModules();\n`,
  ].join('\n');
}

const { outputFiles } = await build({
  ...commonOptions,
  entryPoints: ['dist/src/node/node.js'],
  plugins: [
    importInsteadOfBundling(await listEntryModules()),
    keepModuleLocations(bundleDirectory, 'esm'),
  ],
});
replaceFile(bundlePath, wrapInFunction(outputFiles.map(({ text }) => text).join('')));
