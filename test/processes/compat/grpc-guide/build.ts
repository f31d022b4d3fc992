/** Builds the programs of docs/examples/grpc/ with plain protoc and the libraries of `.ci/install`. */
import { execFile } from 'node:child_process';
import { cpSync, existsSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { protoDirectory, protoFiles } from '../../../../proto/files.js';
import { projectRoot } from '../../../../scripts/project-root.js';
import { compileGo, hasGo, hasGoPackage } from '../../support/go-program.js';
import { compileJava, hasJava, kvProtos, type Command } from '../stock-clients/build.js';

export const languages = ['go', 'java', 'python'] as const;
export type Language = (typeof languages)[number];
export type Example = 'counter' | 'config-reload' | 'service-discovery' | 'leader-election';
type FindCommand = (example: Example) => Command;
export type Commands = Readonly<Record<Language, FindCommand>>;

export const examplesDirectory = join(projectRoot, 'docs/examples/grpc');
const run = promisify(execFile);
/** The directory of Python and its protoc. That of conda-forge has a newer gRPC than Debian's. */
const pythonPrograms = [join(process.env['CI_PROGRAMS'] ?? '/usr', 'bin'), '/usr/bin'].find(
  (directory) => existsSync(join(directory, 'grpc_python_plugin')),
);

export async function hasAllLanguages(): Promise<boolean> {
  // This package shows that gRPC for Go is recent enough to have `grpc.NewClient`.
  const hasRecentGo = (await hasGo()) && hasGoPackage('google.golang.org/grpc/experimental');
  return hasRecentGo && hasJava() && pythonPrograms !== undefined;
}

/** Builds all programs. They must then run in `directory`, which gets the service config. */
export async function buildExamples(directory: string): Promise<Commands> {
  cpSync(join(protoDirectory, 'service-config.json'), join(directory, 'service-config.json'));
  const [go, java, python] = await Promise.all([
    buildGoExamples(join(directory, 'go')),
    buildJavaExamples(join(directory, 'java')),
    buildPythonExamples(directory),
  ]);
  return { go, java, python };
}

async function buildGoExamples(workspace: string): Promise<FindCommand> {
  const cwd = join(workspace, 'src/example');
  cpSync(join(examplesDirectory, 'go'), cwd, { recursive: true });
  await run('protoc', [`-I${protoDirectory}`, '--go_out=.', '--go-grpc_out=.', ...protoFiles], {
    cwd,
  });
  await compileGo(workspace, 'example/...', workspace);
  return (example) => [join(workspace, example)];
}

async function buildJavaExamples(cwd: string): Promise<FindCommand> {
  cpSync(join(examplesDirectory, 'java'), cwd, { recursive: true });
  const sources = readdirSync(cwd).map((file) => join(cwd, file));
  const java = await compileJava(cwd, kvProtos, sources);
  return (example) => [
    ...java,
    example.replace(/(?:^|-)(\w)/g, (_, first: string) => first.toUpperCase()),
  ];
}

async function buildPythonExamples(cwd: string): Promise<FindCommand> {
  cpSync(join(examplesDirectory, 'python'), cwd, { recursive: true });
  const plugin = `--plugin=protoc-gen-grpc_python=${pythonPrograms}/grpc_python_plugin`;
  const outputs = ['--python_out=.', '--grpc_python_out=.'];
  await run(
    `${pythonPrograms}/protoc`,
    [`-I${protoDirectory}`, plugin, ...outputs, ...protoFiles],
    { cwd },
  );
  return (example) => [`${pythonPrograms}/python3`, `${example.replace('-', '_')}.py`];
}
