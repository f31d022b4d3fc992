/**
 * Bundles the client and `quorate/testing` into the files that package.json exports. Part of
 * `npm run build`.
 *
 * - Node.js loads `index.mjs`, also for `require()`, so that a process has one `KvError` class.
 * - Tools with their own CommonJS loader, such as Jest, load `index.cjs`.
 * - Bundlers load `index.standalone.mjs`, which includes abstract-level. That library calls
 *   `require('events')`, which would fail in an application's ESM bundle.
 */
import { builtinModules } from 'node:module';
import { dirname, join } from 'node:path';
import { build, type Plugin } from 'esbuild';
import { writeCommonJsDeclarations } from './bundle-declarations.js';
import { formatLicenses, keepModuleLocations, replaceFile, replaceRequires } from './bundling.js';
import { projectRoot } from './project-root.js';

/** This is the entry point of the client library, without its extension. */
const clientEntry = 'dist/src/client/index';
/** This is the entry point of `quorate/testing`, without its extension. */
const testingEntry = 'dist/src/testing/index';
const realTimePath = join(projectRoot, 'dist/src/client/real-time.js');

/** Fake timers also patch the built-in modules, whose exports a CommonJS bundle looks up at each call. */
const captureTimerPromises: Plugin = {
  name: 'capture-timer-promises',
  setup: (bundler) => {
    const [filter, namespace] = [/^node:timers\/promises$/, 'captured'];
    bundler.onResolve({ filter, namespace: 'file' }, ({ path }) => ({ path, namespace }));
    bundler.onLoad({ filter, namespace }, ({ path }) => ({
      contents: `import timers from '${path}'; export const { setTimeout, setImmediate, setInterval } = timers;`,
    }));
  },
};

const importBuiltins: Plugin = replaceRequires(
  new RegExp(`^(${builtinModules.join('|')})$`),
  (name) => `export * from 'node:${name}';`,
);

async function writeBundle(
  entry: string,
  extension: 'mjs' | 'cjs' | 'standalone.mjs',
): Promise<void> {
  const path = join(projectRoot, `${entry}.${extension}`);
  const format = extension === 'cjs' ? 'cjs' : 'esm';
  const { outputFiles, metafile } = await build({
    absWorkingDir: projectRoot,
    entryPoints: [`${entry}.js`],
    bundle: true,
    format,
    platform: 'node',
    packages: extension === 'standalone.mjs' ? 'bundle' : 'external',
    inject: [realTimePath],
    metafile: true,
    write: false,
    plugins: [captureTimerPromises, importBuiltins, keepModuleLocations(dirname(path), format)],
  });
  replaceFile(path, outputFiles.map(({ text }) => text).join('') + formatLicenses(metafile));
}

for (const entry of [clientEntry, testingEntry]) {
  await writeBundle(entry, 'mjs');
  await writeBundle(entry, 'cjs');
  writeCommonJsDeclarations(entry);
}
await writeBundle(clientEntry, 'standalone.mjs');
