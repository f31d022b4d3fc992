/**
 * Copies the .proto files in proto/quorate/v1/ to top-level paths such as proto/kv.proto. Run it
 * after changing the originals: `node dist/scripts/flat-protos.js`.
 *
 * Existing clients load and compile the top-level paths. A stub with `import public` would not work
 * for them, because protoc generates services (and, for Go and Java, all classes) only from the
 * defining file.
 */
import { readFileSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { protoFiles, protoDirectory } from '../proto/files.js';

/**
 * Returns the text of each copy, keyed by path. Copies omit `go_package`, because their users set
 * the package with protoc's `M` option.
 */
export function generateFlatProtos(): ReadonlyMap<string, string> {
  return new Map(
    protoFiles.map((file) => {
      const text = readFileSync(join(protoDirectory, file), 'utf8')
        .replaceAll('import "quorate/v1/', 'import "')
        .replace(/^option go_package .*\n\n/m, '');
      const notice = `// Generated from ${file} by scripts/flat-protos.ts. Do not edit, and do not load both into one program.\n\n`;
      return [join(protoDirectory, basename(file)), notice + text];
    }),
  );
}

if (process.argv[1] === import.meta.filename)
  for (const [path, text] of generateFlatProtos()) writeFileSync(path, text);
