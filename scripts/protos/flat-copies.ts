/**
 * Generates the copies of proto/quorate/v1/ at top-level paths such as proto/kv.proto.
 *
 * Existing clients load and compile the top-level paths. A stub with `import public` would not work
 * for them, because protoc generates services (and, for Go and Java, all classes) only from the
 * defining file.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { protoDirectory } from '../../proto/files.js';

/**
 * Returns the text of a file's copy. It omits `go_package`, because its users set the package with
 * protoc's `M` option.
 */
export function renderFlatCopy(file: string): string {
  const text = readFileSync(join(protoDirectory, file), 'utf8')
    .replaceAll('import "quorate/v1/', 'import "')
    .replace(/^(\/\/.*\n)*option go_package .*\n/m, '');
  return `// Generated from ${file}. Do not edit, and do not load both into one program.\n\n${text}`;
}
