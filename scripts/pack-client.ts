/**
 * Packs `quorate-client`, the client without the server and its native code:
 * `npm run pack:client -- [DIRECTORY]`. Prints the path of the tarball.
 */
import { execFileSync } from 'node:child_process';
import {
  cpSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { isBuiltin } from 'node:module';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import ts from 'typescript';
import { listDeclaredModules } from './bundle-declarations.js';
import { projectRoot } from './project-root.js';

interface PackageManifest {
  readonly version: string;
  readonly license: string;
  readonly engines: Readonly<Record<string, string>>;
  readonly dependencies: Readonly<Record<string, string>>;
  readonly main: string;
  readonly types: string;
  readonly exports: Readonly<Record<string, unknown>>;
}

const entryPoint = 'dist/src/client/index';

const readme = `# quorate-client

The Node.js client for Quorate, a sharded, Raft-replicated, linearizable key-value store. It has the
same API as the main export of the \`quorate\` package, without the server and without native code.

\`\`\`js
import { connect } from 'quorate-client'; // require() works too

const kv = connect({ endpoints: ['127.0.0.1:7400'] });
await kv.put('greeting', 'hello');
console.log(await kv.get('greeting'));
kv.close();
\`\`\`

TypeScript programs need \`@types/node\`. The gRPC definitions are exported as \`quorate-client/proto/*\`.
The \`quorate\` package contains the server, the CLI, \`quorate/testing\` and the guide, docs/develop/client.md.
`;

const readProjectFile = (path: string): string => readFileSync(join(projectRoot, path), 'utf8');

function findImportedPackages(files: readonly string[]): ReadonlySet<string> {
  const names = files
    .flatMap((file) => ts.preProcessFile(readProjectFile(file), true, true).importedFiles)
    .map(({ fileName }) => fileName)
    .filter((name) => !name.startsWith('.') && !isBuiltin(name));
  return new Set(names.map((name) => name.split('/', name.startsWith('@') ? 2 : 1).join('/')));
}

function generateManifest(packages: ReadonlySet<string>): string {
  const source = JSON.parse(readProjectFile('package.json')) as PackageManifest;
  const dependencies = [...packages].sort().map((name) => {
    const version = source.dependencies[name];
    if (version === undefined)
      throw new Error(`the client imports ${name}, which is not a dependency in package.json`);
    return [name, version] as const;
  });
  const manifest = {
    name: 'quorate-client',
    version: source.version,
    description: 'Client for the Quorate key-value service, without native code',
    license: source.license,
    type: 'module',
    engines: source.engines,
    main: source.main,
    types: source.types,
    exports: {
      '.': source.exports['.'],
      './proto/*': './proto/*',
      './package.json': './package.json',
    },
    dependencies: Object.fromEntries(dependencies),
  };
  return `${JSON.stringify(manifest, undefined, 2)}\n`;
}

function stagePackage(directory: string): void {
  const files = [
    ...['mjs', 'cjs', 'standalone.mjs'].map((extension) => `${entryPoint}.${extension}`),
    ...listDeclaredModules(entryPoint).flatMap((module) => [`${module}.d.ts`, `${module}.d.cts`]),
  ];
  const protos = readdirSync(join(projectRoot, 'proto'), { recursive: true, encoding: 'utf8' })
    .filter((path) => path.endsWith('.proto'))
    .map((path) => join('proto', path));
  for (const file of [...files, ...protos, 'proto/service-config.json', 'LICENSE'])
    cpSync(join(projectRoot, file), join(directory, file));
  writeFileSync(join(directory, 'package.json'), generateManifest(findImportedPackages(files)));
  writeFileSync(join(directory, 'README.md'), readme);
}

function packClient(destination: string): string {
  const staging = mkdtempSync(join(tmpdir(), 'quorate-client-'));
  try {
    stagePackage(staging);
    mkdirSync(destination, { recursive: true });
    const args = ['pack', '--loglevel', 'error', '--pack-destination', destination];
    return join(destination, execFileSync('npm', args, { cwd: staging, encoding: 'utf8' }).trim());
  } finally {
    rmSync(staging, { recursive: true, force: true });
  }
}

const { positionals } = parseArgs({ allowPositionals: true });
if (positionals.length > 1) {
  console.error('usage: npm run pack:client -- [DIRECTORY]');
  process.exitCode = 2;
} else console.log(packClient(resolve(positionals[0] ?? '.')));
