/** Builds Go test clients with Debian's packages. */
import { execFile } from 'node:child_process';
import { existsSync, mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { protoDirectory } from '../../../proto/files.js';

const run = promisify(execFile);

/** `.ci/install` unpacks Debian 13's Go and its libraries here. Without them, those of the system are used. */
const unpackedRoot = process.env['CI_PROGRAMS'] ?? '/';
const unpackedGo = join(unpackedRoot, 'usr/lib/go-1.24/bin/go');
const [go, root] = existsSync(unpackedGo) ? [unpackedGo, unpackedRoot] : ['go', '/'];
const goLibraries = join(root, 'usr/share/gocode');
/** Optimization and debug information would only lengthen the build. */
const quickBuild = ['-gcflags=all=-N -l -dwarf=false', '-ldflags=-s -w'];

export function hasGoPackage(name: string): boolean {
  return existsSync(join(goLibraries, 'src', name));
}

/** Checks for Go, its gRPC library and the plugins of protoc, which `.ci/install` provides. */
export async function hasGo(): Promise<boolean> {
  try {
    for (const program of ['protoc', 'protoc-gen-go', 'protoc-gen-go-grpc'])
      await run(program, ['--version']);
    await run(go, ['version']);
    return ['google.golang.org/grpc', 'google.golang.org/protobuf'].every(hasGoPackage);
  } catch {
    return false;
  }
}

/**
 * Builds `source` into the executable `path`. The code that protoc generates goes below
 * `workspace`.
 */
export async function buildGo(workspace: string, source: string, path: string): Promise<void> {
  const generated = join(workspace, 'src');
  mkdirSync(generated, { recursive: true });
  const files = ['quorate/v1/kv.proto', 'quorate/v1/errors.proto'];
  await run('protoc', [
    `-I${protoDirectory}`,
    `--go_out=${generated}`,
    `--go-grpc_out=${generated}`,
    ...files,
  ]);
  await compileGo(workspace, source, path);
}

/** Compiles a file or a package pattern with the packages below `workspace`, and downloads none. */
export async function compileGo(workspace: string, source: string, output: string): Promise<void> {
  const variables = { GO111MODULE: 'off', CGO_ENABLED: '0', GOPATH: `${workspace}:${goLibraries}` };
  const env = { ...process.env, ...variables };
  await run(go, ['build', ...quickBuild, '-o', output, source], { env, cwd: workspace });
}
