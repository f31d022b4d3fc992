/**
 * Lists a build's public interface, one item per line: the .proto files, package exports, help
 * pages, and the command output and metrics of a running cluster.
 */
import { spawn } from 'node:child_process';
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { json, text } from 'node:stream/consumers';
import { pathToFileURL } from 'node:url';
import protobuf from 'protobufjs';
import { LocalCluster } from '../../src/testing/local-cluster.js';
import { patientTimers } from '../processes/support/fixture.js';
import { chooseSize } from '../support/cases.js';
import { withRedis } from './recorded-redis.js';
import type { Ran } from './run-commands.js';
import { serverOptions, shownCommands } from './surface-samples.js';

/**
 * The function that lists each part of the interface, keyed by the first words of its lines. `root`
 * is the directory of the build's package.json.
 */
export const surfaceParts: Readonly<Record<string, (root: string) => Promise<readonly string[]>>> =
  {
    'file rpc field enum export': async (root) => [
      ...listProtoFiles(join(root, 'proto')).map((file) => `file proto/${file}`),
      ...protoLines(join(root, 'proto')),
      ...(await exportLines(root, 'quorate')),
      ...(await exportLines(root, 'quorate/testing')).map((line) => `${line} from testing`),
    ],
    'command flag': (root) => helpLines(programOf(root)),
    option: (root) => optionLines(programOf(root)),
    'exit json metric redis': (root) =>
      clusterLines(programOf(root), join(root, 'dist/src/main.js')),
  };

function programOf(root: string): string {
  const { bin } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8')) as {
    readonly bin: { readonly quorate: string };
  };
  return join(root, bin.quorate);
}

function listProtoFiles(folder: string): readonly string[] {
  const files = readdirSync(folder, { recursive: true, encoding: 'utf8' });
  return files.filter((file) => file.endsWith('.proto'));
}

function protoLines(folder: string): readonly string[] {
  const root = new protobuf.Root();
  root.resolvePath = (_origin, target) =>
    target.startsWith('google/protobuf/') || target.startsWith(folder)
      ? target
      : join(folder, target);
  const files = listProtoFiles(folder).filter((file) => file.startsWith('quorate/'));
  root.loadSync(files, { keepCase: true }).resolveAll();
  const linesOf = (namespace: protobuf.NamespaceBase): readonly string[] =>
    namespace.nestedArray.flatMap((each) => {
      const name = each.fullName.slice(1);
      if (each instanceof protobuf.Enum)
        return Object.entries(each.values).map(([value, id]) => `enum ${name} ${value} = ${id}`);
      if (each instanceof protobuf.Service) return each.methodsArray.map(methodLine);
      const fields = each instanceof protobuf.Type ? each.fieldsArray.map(fieldLine) : [];
      return each instanceof protobuf.Namespace ? [...fields, ...linesOf(each)] : fields;
    });
  return linesOf(root);
}

function methodLine(method: protobuf.Method): string {
  const { requestStream = false, responseStream = false, requestType, responseType } = method;
  const [request, reply] = [requestStream, responseStream].map((is) => (is ? 'stream ' : ''));
  return `rpc ${method.fullName.slice(1)} (${request}${requestType}) returns (${reply}${responseType})`;
}

function fieldLine(field: protobuf.Field): string {
  const repeated = field.repeated ? 'repeated ' : '';
  const oneof = field.partOf === null ? '' : ` in ${field.partOf.name}`;
  return `field ${field.fullName.slice(1)} = ${field.id} ${repeated}${field.type}${oneof}`;
}

/** Lists the exported names. */
async function exportLines(root: string, specifier: string): Promise<readonly string[]> {
  // Resolve the package by name, as a user's program would.
  const entry = createRequire(join(root, 'package.json')).resolve(specifier);
  const found = (await import(pathToFileURL(entry).href)) as object;
  return Object.keys(found).map((name) => `export ${name}`);
}

/** Runs CLI commands with `program`. All except the server share one process. */
async function run(
  program: string,
  commands: readonly (readonly string[])[],
  endpoints = '',
  cwd?: string,
): Promise<readonly Ran[]> {
  const runner = join(import.meta.dirname, 'run-commands.js');
  // Each command would load the bundle again, whereas the separate modules are loaded only once.
  const loading = chooseSize({ small: { QUORATE_UNBUNDLED: '1' }, full: {} });
  const env = {
    ...process.env,
    ...loading,
    QUORATE_ENDPOINTS: endpoints,
    NO_COLOR: '1',
    COLUMNS: '80',
  };
  const child = spawn(process.execPath, [runner, program], {
    env,
    cwd,
    stdio: ['pipe', 'pipe', 'ignore'],
  });
  child.stdin.end(JSON.stringify(commands));
  return (await json(child.stdout)) as readonly Ran[];
}

/** Lists all commands with their arguments and flags, by walking the help pages breadth-first. */
async function helpLines(program: string): Promise<readonly string[]> {
  const lines: string[] = [];
  let level: readonly (readonly string[])[] = [[]];
  while (level.length > 0) {
    const pages = await run(
      program,
      level.map((words) => [...words, '--help']),
    );
    level = pages.flatMap(({ words, out }) => {
      const command = ['quorate', ...words.slice(0, -1)].join(' ');
      const parameters = /^Usage: .*$/m.exec(out)?.[0].match(/[<[][a-zA-Z]+(\.\.\.)?[>\]]/g) ?? [];
      lines.push(`command ${command}`);
      for (const [n] of parameters.filter((each) => each !== '[options]').entries())
        lines.push(`command ${command}, argument ${n + 1}`);
      for (const term of termsOf(out, 'Options'))
        for (const [flag] of term.matchAll(/(?<=^|\s)--?[a-zA-Z][a-z-]*/g))
          lines.push(`flag ${command} ${flag}${term.includes('<') ? ' VALUE' : ''}`);
      const below = termsOf(out, 'Commands').flatMap(
        (term) => term.split(' ')[0]?.split('|') ?? [],
      );
      // Skip the server's help, which exits the process. `optionLines` covers it.
      return below
        .filter((name) => name !== 'help' && name !== 'server')
        .map((name) => [...words.slice(0, -1), name]);
    });
  }
  return lines;
}

/** Returns the left column of a section of a help page. */
function termsOf(page: string, section: string): readonly string[] {
  const body = new RegExp(`^${section}:\\n((?: .*\\n)+)`, 'm').exec(page)?.[1] ?? '';
  return [...body.matchAll(/^ {2}(\S.*?)(?: {2,}.*)?$/gm)].map((match) => match[1] ?? '');
}

/** Lists the effective value of every server option, set in each of the three supported ways. */
async function optionLines(program: string): Promise<readonly string[]> {
  const snake = (name: string): string => name.replace(/[A-Z]/g, (letter) => `_${letter}`);
  const variable = (name: string): string => `QUORATE_${snake(name).toUpperCase()}`;
  const flag = (name: string): string => `--${snake(name).toLowerCase().replaceAll('_', '-')}`;
  const lines: string[] = [];
  const folder = mkdtempSync(join(tmpdir(), 'quorate-test-'));
  const file = join(folder, 'options.toml');
  for (const options of serverOptions) {
    const names = Object.keys(options);
    const entries = Object.entries(options);
    writeFileSync(
      file,
      entries.map(([name, value]) => `${name} = ${JSON.stringify(value)}\n`).join(''),
    );
    const flags = entries.flatMap(([name, value]) => [flag(name), String(value)]);
    const variables = Object.fromEntries(
      entries.map(([name, value]) => [variable(name), String(value)]),
    );
    for (const [args, env, nameOf] of [
      [['--config', file], { ...process.env }, (name: string) => `${name} =`],
      [[], { ...process.env, ...variables }, variable],
      [flags, { ...process.env }, flag],
    ] as const) {
      const child = spawn(process.execPath, [program, 'server', '--print-config', ...args], {
        env,
      });
      const printed = JSON.parse(await text(child.stdout)) as Readonly<Record<string, unknown>>;
      for (const name of names)
        lines.push(`option ${nameOf(name)} ${JSON.stringify(printed[name])}`);
    }
  }
  rmSync(folder, { recursive: true });
  return lines;
}

/**
 * Lists the CLI's exit codes and JSON keys, the metrics and the Redis commands of a running
 * two-node cluster.
 */
export async function clusterLines(program: string, server: string): Promise<readonly string[]> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-test-'));
  const options = { nodes: 2, shards: 2, replicas: 1, directory, basePort: 0, program: server };
  const cluster = await LocalCluster.start({ ...options, redis: true, flags: patientTimers });
  try {
    // Only the leader of the metadata group reports the autopilot and the cluster's problems.
    if ((await cluster.leader(0)) !== 1)
      await cluster.admin.transferLeader({ groupId: 0, toReplica: 0 });
    const commands = shownCommands.map((line) => [...line.split(' '), '-o', 'json']);
    const ran = await run(program, commands, cluster.endpoints.join(','), directory);
    let page = '';
    // A scrape does not wait for slow nodes, so the first one may lack the cluster's problems.
    await cluster.waitFor('node 1 reports the metric of problems', 30_000, async () => {
      page = await (await fetch(`http://${cluster.node(1).httpAddress}/metrics`)).text();
      return page.includes('\nquorate_problems{');
    });
    const metrics = metricLines(page);
    const names = (await withRedis(cluster, (redis) => redis.call('COMMAND', 'LIST'))) as string[];
    return [...ran.flatMap(outputLines), ...metrics, ...names.map((name) => `redis ${name}`)];
  } finally {
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}

function outputLines({ words, code, out }: Ran): readonly string[] {
  const command = `quorate ${words.slice(0, -2).join(' ')}`;
  const documents = out.split('\n').filter((line) => line !== '');
  // A status names a hot key only if the commands of its last ten seconds happen to favour one.
  const keys = documents
    .flatMap((line) => pathsOf(JSON.parse(line)))
    .filter((path) => !path.includes('.hotKey.'));
  return [`exit ${code}: ${command}`, ...keys.map((path) => `json ${command}: ${path}`)];
}

function pathsOf(value: unknown, path = ''): readonly string[] {
  if (Array.isArray(value)) return value.flatMap((each) => pathsOf(each, `${path}[]`));
  if (typeof value !== 'object' || value === null) return [path === '' ? 'a value' : path];
  return Object.entries(value).flatMap(([name, each]) => [
    `${path}.${name}`,
    ...pathsOf(each, `${path}.${name}`),
  ]);
}

function metricLines(page: string): readonly string[] {
  const samples = page.split('\n').filter((line) => line.startsWith('quorate_'));
  return samples.map((line) => {
    const [, name = '', labels = ''] = /^(\w+)(?:\{(.*)\})? /.exec(line) ?? [];
    const names = [...labels.matchAll(/(\w+)="[^"]*"/g)].map((match) => match[1]);
    return `metric ${name}{${names.join(',')}}`;
  });
}
