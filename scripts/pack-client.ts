/**
 * Packs `quorate-client`, the client without the server and its native code:
 * `npm run pack:client -- [DIRECTORY]`. Prints the path of the tarball.
 *
 * The package keeps the directory layout of `quorate`, because proto/definitions.ts searches its
 * parent directories for the .proto files.
 */
import { execFileSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { isBuiltin } from 'node:module';
import { tmpdir } from 'node:os';
import { dirname, join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import ts from 'typescript';
import { projectRoot } from './project-root.js';

interface PackageManifest {
  readonly version: string;
  readonly license: string;
  readonly engines: Readonly<Record<string, string>>;
  readonly dependencies: Readonly<Record<string, string>>;
}

interface ImportGraph {
  /** Paths relative to the project root. */
  readonly files: ReadonlySet<string>;
  readonly packages: ReadonlySet<string>;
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
The \`quorate\` package contains the server, the CLI, \`quorate/testing\` and the guide, docs/client.md.
`;

const readProjectFile = (path: string): string => readFileSync(join(projectRoot, path), 'utf8');

/**
 * Finds the files and packages that the client imports, transitively. It traces .js and .d.ts files
 * separately, because a type-only import needs only the .d.ts file.
 */
function traceImports(): ImportGraph {
  const files = new Set([`${entryPoint}.js`, `${entryPoint}.d.ts`]);
  const packages = new Set<string>();
  // The iterator of a Set also visits the elements that the loop adds.
  for (const file of files) {
    const extension = file.endsWith('.d.ts') ? '.d.ts' : '.js';
    for (const { fileName } of ts.preProcessFile(readProjectFile(file), true, true).importedFiles) {
      if (fileName.startsWith('.'))
        files.add(join(dirname(file), fileName).replace(/\.js$/, extension));
      else if (!isBuiltin(fileName))
        packages.add(fileName.split('/', fileName.startsWith('@') ? 2 : 1).join('/'));
    }
  }
  return { files, packages };
}

function generateManifest(packages: ReadonlySet<string>): string {
  const source = JSON.parse(readProjectFile('package.json')) as PackageManifest;
  const dependencies = [...packages].sort().map((name) => {
    const version = source.dependencies[name];
    if (version === undefined)
      throw new Error(`the client imports ${name}, which is not a dependency in package.json`);
    return [name, version] as const;
  });
  const [main, types] = [`./${entryPoint}.js`, `./${entryPoint}.d.ts`];
  const manifest = {
    name: 'quorate-client',
    version: source.version,
    description: 'Client for the Quorate key-value service, without native code',
    license: source.license,
    type: 'module',
    engines: source.engines,
    main,
    types,
    exports: {
      '.': { types, default: main },
      './proto/*': './proto/*',
      './package.json': './package.json',
    },
    dependencies: Object.fromEntries(dependencies),
  };
  return `${JSON.stringify(manifest, undefined, 2)}\n`;
}

function stagePackage(directory: string): void {
  const { files, packages } = traceImports();
  const protos = readdirSync(join(projectRoot, 'proto'), { recursive: true, encoding: 'utf8' })
    .filter((path) => path.endsWith('.proto'))
    .map((path) => join('proto', path));
  for (const file of [...files, ...protos, 'LICENSE']) {
    // Source maps are left out, because the package lacks the sources that they refer to.
    const text = readProjectFile(file).replace(/^\/\/# sourceMappingURL=.*$/m, '');
    mkdirSync(join(directory, dirname(file)), { recursive: true });
    writeFileSync(join(directory, file), text);
  }
  writeFileSync(join(directory, 'package.json'), generateManifest(packages));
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
