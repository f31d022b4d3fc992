/** Builds the clients in this directory with Debian's packages, which `.ci/run` installs. */
import { execFile } from 'node:child_process';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { protoDirectory } from '../../../../proto/files.js';
import { projectRoot } from '../../../../scripts/project-root.js';

export type Language = 'Java' | 'C++' | 'Node';
export type Command = readonly [program: string, ...args: string[]];
/**
 * Builds a client in `directory` and returns its command line, or undefined if the language is not
 * installed.
 */
type Build = (folder: string) => Promise<Command | undefined>;

const run = promisify(execFile);
const sources = join(projectRoot, 'test/processes/compat/stock-clients');
export const kvProtos = ['quorate/v1/kv.proto', 'quorate/v1/errors.proto'];
const protoc = '/usr/bin/protoc';
const pluginOf = (language: string): string => `/usr/bin/grpc_${language}_plugin`;
const jars = [
  ...'api context core netty protobuf protobuf-lite stub'.split(' ').map((name) => `grpc-${name}`),
  ...'buffer codec codec-http codec-http2 common handler handler-proxy resolver transport'
    .split(' ')
    .map((name) => `netty-${name}`),
  'protobuf',
  'gson',
  'guava',
  'perfmark-api',
  'geronimo-annotation-1.3-spec',
].map((name) => `/usr/share/java/${name}.jar`);
/** These JVM options shorten the startup of a program that runs only for seconds. */
const quickStart = ['-XX:TieredStopAtLevel=1', '-XX:+UseSerialGC'];

async function generate(
  language: string,
  folder: string,
  protos: readonly string[],
): Promise<void> {
  const outputs = [`--${language}_out=${folder}`, `--grpc_out=${folder}`];
  const plugin = `--plugin=protoc-gen-grpc=${pluginOf(language)}`;
  await run(protoc, [`-I${protoDirectory}`, plugin, ...outputs, ...protos]);
}

export function hasJava(): boolean {
  return [protoc, pluginOf('java'), '/usr/bin/javac', ...jars].every(existsSync);
}

/** Compiles `files` with the stubs of `protos`. Returns the command to which a class name is appended. */
export async function compileJava(
  folder: string,
  protos: readonly string[],
  files: readonly string[],
): Promise<Command> {
  await generate('java', folder, protos);
  const path = ['-cp', [folder, ...jars].join(':')];
  const flags = [...quickStart.map((flag) => `-J${flag}`), '-proc:none', '-encoding', 'utf8'];
  await run('/usr/bin/javac', [...flags, ...path, '-d', folder, ...files]);
  return ['/usr/bin/java', ...quickStart, ...path];
}

export const builds: Readonly<Record<Language, Build>> = {
  Java: async (folder) => {
    if (!hasJava()) return undefined;
    return [...(await compileJava(folder, kvProtos, [join(sources, 'Client.java')])), 'Client'];
  },
  'C++': async (folder) => {
    const headers = ['/usr/include/grpcpp', '/usr/include/google/protobuf/message.h'];
    if (![protoc, pluginOf('cpp'), '/usr/bin/g++', ...headers].every(existsSync)) return undefined;
    await generate('cpp', folder, kvProtos);
    const files = [join(sources, 'client.cc'), 'quorate/v1/errors.pb.cc'];
    const libraries = ['grpc++', 'grpc', 'gpr', 'protobuf', 'absl_synchronization'].map(
      (name) => `-l${name}`,
    );
    await run('/usr/bin/g++', ['-O0', '-I.', '-o', 'client', ...files, ...libraries], {
      cwd: folder,
    });
    return [join(folder, 'client')];
  },
  Node: () =>
    Promise.resolve([
      process.execPath,
      join(import.meta.dirname, 'node-client.js'),
      protoDirectory,
    ]),
};
