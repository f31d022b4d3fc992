/** Programs in Go that call the cluster, built with what Debian has. */
import { execFile } from 'node:child_process';
import { existsSync, mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { protoDirectory } from '../../../proto/definitions.js';

const run = promisify(execFile);

/** Where Debian has the sources of packages for Go. */
const goLibraries = '/usr/share/gocode';

/**
 * Debian: golang-go, golang-google-grpc-dev, golang-github-golang-protobuf-1-5-dev, protoc-gen-go and protoc-gen-go-grpc;
 * `.ci/run` installs them.
 */
export async function hasGo(): Promise<boolean> {
  try {
    for (const program of ['protoc', 'protoc-gen-go', 'protoc-gen-go-grpc'])
      await run(program, ['--version']);
    await run('go', ['version']);
    return ['google.golang.org/grpc', 'google.golang.org/protobuf'].every((library) =>
      existsSync(join(goLibraries, 'src', library)),
    );
  } catch {
    return false;
  }
}

/** Writes the program to `path`; the classes of protoc go below `workspace`. */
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
  const env = { ...process.env, GO111MODULE: 'off', GOPATH: `${workspace}:${goLibraries}` };
  await run('go', ['build', '-ldflags=-s -w', '-o', path, source], { env, cwd: workspace });
}
