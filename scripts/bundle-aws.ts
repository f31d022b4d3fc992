/**
 * Bundles the provider chain of AWS' SDK, in the versions of the lock file. Part of `npm run build`.
 * As a dependency, the chain would install thousands of files, in the newest versions of its own
 * dependencies, for which AWS has announced the end of support for Node 20.
 */
import { join } from 'node:path';
import { buildSync } from 'esbuild';
import { collectLicenses, replaceFile } from './bundling.js';
import { projectRoot } from './project-root.js';

const entry = 'src/backup/stores/aws-provider';
/** These packages have no license file. They declare Apache-2.0, whose text `@aws-sdk/core` supplies. */
const withoutLicenseFile = /@aws-sdk\/(credential-provider-(http|login)|nested-clients)\//;

const { outputFiles, metafile } = buildSync({
  absWorkingDir: projectRoot,
  entryPoints: [`${entry}.ts`],
  bundle: true,
  format: 'esm',
  platform: 'node',
  // The SDK consists of CommonJS modules, which load the built-in ones with `require`.
  banner: { js: "const require = (await import('node:module')).createRequire(import.meta.url);" },
  metafile: true,
  write: false,
});
const licensed = Object.keys(metafile.inputs).filter((path) => !withoutLicenseFile.test(path));
const code = outputFiles.map(({ text }) => text).join('');
replaceFile(join(projectRoot, `dist/${entry}.js`), `${code}/*! ${collectLicenses(licensed)}*/\n`);
