/**
 * Bundles the dashboard's page into the files that nodes serve under `/ui/`. Part of `npm run
 * build`. esbuild does not check types; `npm test` does.
 */
import { mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { buildSync } from 'esbuild';
import { collectLicenses } from './bundling.js';
import { projectRoot } from './project-root.js';

const sourceDirectory = join(projectRoot, 'src/dashboard/web');
const assetDirectory = join(projectRoot, 'dist/src/dashboard/assets');

/** Replaces a file atomically, because a running node or test may be reading it. */
function writeAsset(name: string, content: string | Uint8Array): void {
  const unfinished = join(assetDirectory, `../${name}.${process.pid}`);
  writeFileSync(unfinished, content);
  renameSync(unfinished, join(assetDirectory, name));
}

const { outputFiles, metafile } = buildSync({
  absWorkingDir: projectRoot,
  entryPoints: ['main.tsx', 'styles/main.css'].map((file) => ({
    in: join(sourceDirectory, file),
    out: 'app',
  })),
  outdir: assetDirectory,
  bundle: true,
  minify: true,
  format: 'esm',
  target: ['chrome123', 'firefox121', 'safari17.5'],
  banner: { js: '/* The licences of the bundled libraries are in licenses.txt. */' },
  metafile: true,
  write: false,
});

mkdirSync(assetDirectory, { recursive: true });
for (const { path, contents } of outputFiles) writeAsset(basename(path), contents);
for (const name of ['index.html', 'icon.svg'])
  writeAsset(name, readFileSync(join(sourceDirectory, name)));
writeAsset('licenses.txt', collectLicenses(Object.keys(metafile.inputs)));
