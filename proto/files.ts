/**
 * Locates the .proto files, for gRPC reflection and the build. The module searches its parent
 * directories, so it works from both the source tree and the compiled tree.
 */
import { existsSync } from 'node:fs';
import { dirname, join } from 'node:path';

function findProtoDirectory(directory: string): string {
  const candidate = join(directory, 'proto');
  if (existsSync(join(candidate, 'quorate/v1/kv.proto'))) return candidate;
  const parent = dirname(directory);
  if (parent === directory)
    throw new Error(`proto/quorate/v1/kv.proto not found above ${import.meta.dirname}`);
  return findProtoDirectory(parent);
}

/** The directory that contains the .proto files. */
export const protoDirectory = findProtoDirectory(import.meta.dirname);

/** The paths of the .proto files, relative to `protoDirectory`. */
export const protoFiles = [
  'quorate/v1/kv.proto',
  'quorate/v1/admin.proto',
  'quorate/v1/topology.proto',
  'quorate/v1/backup.proto',
  'quorate/v1/peer.proto',
  'quorate/v1/errors.proto',
] as const;
