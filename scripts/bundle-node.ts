/**
 * Bundles the modules of a running node into one file, which `src/main.ts` loads in their place.
 * Part of `npm run build`. Libraries stay outside, and worker threads load the separate modules.
 *
 * Invariant: the bundle copies no module of `src/main.ts`, so `instanceof` and module state work as
 * without a bundle. For example, `src/main.ts` imports `errors.js`, so the bundle imports it too.
 */
import { readFileSync, renameSync, writeFileSync } from 'node:fs';
import { dirname, join, relative, resolve, sep } from 'node:path';
import { build, type BuildOptions, type Plugin } from 'esbuild';
import { projectRoot } from './project-root.js';

const bundleDirectory = join(projectRoot, 'dist/src/node');
const bundlePath = join(bundleDirectory, 'node.bundle.js');
const commonOptions = {
  absWorkingDir: projectRoot,
  bundle: true,
  format: 'esm',
  platform: 'node',
  packages: 'external',
  write: false,
} as const satisfies BuildOptions;

const locateFromBundle = (path: string): string =>
  `./${relative(bundleDirectory, path).replaceAll(sep, '/')}`;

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
      return modules.has(file) ? { path: locateFromBundle(file), external: true } : undefined;
    });
  },
});

/** Keeps `import.meta` pointing at each module's own file. Modules locate assets and jobs with it. */
const keepModuleLocations: Plugin = {
  name: 'keep-module-locations',
  setup: (bundler) => {
    bundler.onLoad({ filter: /\.js$/ }, ({ path }) => {
      const locate = (file: string): string =>
        `new URL('${locateFromBundle(file)}', import.meta.url)`;
      const replacements: Readonly<Record<string, string>> = {
        url: `${locate(path)}.href`,
        dirname: `locateDirectory(${locate(dirname(path))})`,
      };
      const contents = readFileSync(path, 'utf8').replace(
        /import\.meta\.(\w+)/g,
        (text, property: string) => {
          const replacement = replacements[property];
          if (replacement === undefined) throw new Error(`${path}: ${text} cannot be bundled`);
          return replacement;
        },
      );
      return { contents };
    });
  },
};

/**
 * Moves all code but the imports into one function. V8 treats a function's unchanged variables as
 * constants, whereas it checks a module's functions, classes and imports at every use.
 */
function wrapInFunction(code: string): string {
  const importPattern = /^import [^;]*;\n/gm;
  const [, body, exportedNames] = /^([^]*)^export (\{[^}]*\});\n$/m.exec(code) ?? [];
  if (body === undefined) throw new Error('the bundle does not end with its exports');
  return [
    body.match(importPattern)?.join(''),
    `export const ${exportedNames} = (() => {`,
    body.replace(importPattern, ''),
    `return ${exportedNames};\n})();\n`,
  ].join('\n');
}

const { outputFiles } = await build({
  ...commonOptions,
  entryPoints: ['dist/src/node/node.js'],
  banner: { js: "import { fileURLToPath as locateDirectory } from 'node:url';" },
  plugins: [importInsteadOfBundling(await listEntryModules()), keepModuleLocations],
});
// Replace the file atomically, because a starting node may be reading it.
const unfinishedPath = `${bundlePath}.${process.pid}`;
writeFileSync(unfinishedPath, wrapInFunction(outputFiles.map(({ text }) => text).join('')));
renameSync(unfinishedPath, bundlePath);
