/** Builds Go test clients with Debian's packages. */
import { execFile } from 'node:child_process';
import { existsSync, mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { protoDirectory } from '../../../proto/files.js';

const run = promisify(execFile);

/** Debian installs the sources of Go libraries here. */
const goLibraries = '/usr/share/gocode';

/**
 * Checks for the Debian packages golang-go, golang-google-grpc-dev,
 * golang-github-golang-protobuf-1-5-dev, protoc-gen-go and protoc-gen-go-grpc, which `.ci/run`
 * installs.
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
  const env = { ...process.env, GO111MODULE: 'off', GOPATH: `${workspace}:${goLibraries}` };
  await run('go', ['build', '-ldflags=-s -w', '-o', path, source], { env, cwd: workspace });
}
