/** Generates the module that proto/embedded.d.ts declares. Part of `npm run build`. */
import { join, resolve } from 'node:path';
import { build } from 'esbuild';
import protobuf from 'protobufjs';
import { protoDirectory, protoFiles } from '../proto/files.js';
import { formatLicenses, replaceFile, replaceRequires } from './bundling.js';
import { projectRoot } from './project-root.js';

const root = new protobuf.Root();
root.resolvePath = (_origin, target) =>
  target.startsWith('google/protobuf/') ? target : resolve(protoDirectory, target);
root.loadSync([...protoFiles, 'google/rpc/status.proto']);

// Decode 64-bit fields as plain numbers: decoding a 64-entry append took 37 us with Long objects
// and 8 us without. Terms, indexes and times are safe integers (at a million increments a second,
// 2^53 lasts 285 years).
const contents = `
import protobuf from 'protobufjs';
protobuf.util.Long = undefined;
protobuf.configure();
export { protobuf };
export const schema = JSON.parse(${JSON.stringify(JSON.stringify(root))});
`;

const { outputFiles, metafile } = await build({
  absWorkingDir: projectRoot,
  stdin: { contents, resolveDir: projectRoot },
  bundle: true,
  format: 'esm',
  platform: 'node',
  metafile: true,
  write: false,
  // Both modules are optional for protobufjs.
  plugins: [replaceRequires(/^(fs|long)$/, () => 'module.exports = null;')],
});
replaceFile(
  join(projectRoot, 'dist/proto/embedded.js'),
  formatLicenses(metafile) + outputFiles.map(({ text }) => text).join(''),
);
