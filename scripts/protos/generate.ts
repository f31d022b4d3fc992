/**
 * `npm run protos`: writes the files in proto/ that are derived from proto/quorate/v1/, and that git
 * ignores. The compiler needs them, so this first step of the build is itself compiled by esbuild.
 */
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { protoDirectory } from '../../proto/files.js';
import { renderMessageTypes, renderServiceTypes } from './message-types.js';
import { loadSchema } from './schema.js';

/** Leaves an unchanged file alone, because a running test may be reading it. */
function writeIfChanged(name: string, text: string): void {
  const path = join(protoDirectory, name);
  if (!existsSync(path) || readFileSync(path, 'utf8') !== text) writeFileSync(path, text);
}

const schema = loadSchema();
writeIfChanged('messages.ts', renderMessageTypes(schema));
writeIfChanged('services.ts', renderServiceTypes(schema));
