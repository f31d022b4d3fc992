/** Installs the packed package into an empty project, and tests that it runs there. */
import { expect } from 'chai';
import { execFile, spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { projectRoot } from '../../../scripts/project-root.js';
import { freePortBlock } from '../../../src/testing/ports.js';
import { chooseSize, itAtFullSize } from '../../support/cases.js';
import { testCoordinationExamples } from './coordination-examples.js';
import { packPackage } from './packed-package.js';
import { readProgramExample, readShellExample } from './readme-examples.js';

const execute = promisify(execFile);
const quiet = ['--prefer-offline', '--no-audit', '--no-fund'];

async function run(folder: string, program: string, ...args: string[]): Promise<string> {
  const { stdout } = await execute(program, args, { cwd: folder, maxBuffer: 16 * 1024 * 1024 });
  return stdout;
}

/** Creates a project that contains only our dependencies, so that npm has nothing to download. */
function emptyProject(folder: string): string {
  const lock = JSON.parse(readFileSync(join(projectRoot, 'package-lock.json'), 'utf8')) as {
    readonly packages: Readonly<Record<string, { readonly dev?: boolean }>>;
  };
  for (const [path, { dev = false }] of Object.entries(lock.packages)) {
    const isTop = path.lastIndexOf('node_modules/') === 0;
    if (!isTop || dev || !existsSync(join(projectRoot, path))) continue;
    mkdirSync(join(folder, dirname(path)), { recursive: true });
    cpSync(join(projectRoot, path), join(folder, path), { recursive: true });
  }
  return folder;
}

/** Finds a port for `quorate dev`. Each of its three nodes has five ports, which are 10 above the last node's. */
const findDevPort = (): Promise<number> =>
  freePortBlock([0, 10, 20].flatMap((node) => [-21, 0, 1, 2, 3].map((offset) => node + offset)));

/**
 * The native compiler makes the same checks at a fraction of the cost. toolchains.test.ts compiles
 * against the package with an older compiler at every size.
 */
const compiler = chooseSize({ small: 'typescript-native', full: 'typescript' });

/** The target es2022 makes the compiler translate `await using`, which Node 20 cannot parse. */
async function compile(project: string, ...files: string[]): Promise<void> {
  const types = join(projectRoot, 'node_modules/@types');
  const tsc = join(projectRoot, 'node_modules', compiler, 'bin/tsc');
  const strict = ['--strict', '--module', 'nodenext', '--target', 'es2022'];
  await run(project, tsc, ...strict, '--typeRoots', types, '--types', 'node', ...files);
}

/** Returns a code block of docs/develop/testing.md in this language. */
function readTestingExample(language: string, index = 0): string {
  const page = readFileSync(join(projectRoot, 'docs/develop/testing.md'), 'utf8');
  const [, code] =
    [...page.matchAll(new RegExp(`^\`\`\`${language}\\n([^]*?)^\`\`\``, 'gm'))][index] ?? [];
  if (code === undefined) throw new Error(`docs/develop/testing.md has no ${language} example`);
  return code;
}

const program = `
import { QuorateClient, SessionToken, type ClientOptions } from 'quorate';

const options: ClientOptions = { endpoints: [process.argv[2] ?? ''] };
const client = new QuorateClient(options);
const token = new SessionToken();
await client.put({ key: Buffer.from('greeting'), value: Buffer.from('hello') }, { token });
const { kv } = await client.get({ key: Buffer.from('greeting') }, { token });
const value: Uint8Array | undefined = kv?.value;
console.log(Buffer.from(value ?? []).toString());
client.close();
`;

/** Resolves when the child has printed `text`. Rejects with its output if it exits before that. */
function printed(child: ChildProcess, text: string): Promise<void> {
  return new Promise((resolve, reject) => {
    let output = '';
    const take = (piece: Buffer): void => {
      output += piece.toString();
      if (output.includes(text)) resolve();
    };
    child.stdout?.on('data', take);
    child.stderr?.on('data', take);
    child.once('close', () => {
      reject(new Error(`ended without "${text}":\n${output}`));
    });
  });
}

describe('an installed package', function () {
  // npm and the compiler take a minute even on an idle machine.
  this.timeout(900_000);
  const directory = mkdtempSync(join(tmpdir(), 'quorate-installed-'));
  const app = join(directory, 'app');
  let packed = '';

  before(async () => {
    packed = await packPackage();
    emptyProject(app);
    // The package must work without install scripts, because npm may skip those that are not
    // approved.
    await run(app, 'npm', 'install', '--ignore-scripts', ...quiet, packed);
  });

  after(() => {
    rmSync(directory, { recursive: true, force: true });
  });

  itAtFullSize('passes publint and arethetypeswrong', async () => {
    const tools = join(projectRoot, 'node_modules/.bin');
    await run(directory, join(tools, 'publint'), '--strict', packed);
    await run(directory, join(tools, 'attw'), packed);
  });

  // CI runs the demo of the checkout as a unit of its own.
  itAtFullSize('runs its demo and loads the sample records', async () => {
    expect(await run(app, 'npx', 'quorate', 'demo')).to.match(/nothing lost.*: 1001 records/);
  });

  it('runs the examples of README.md and a QuorateClient program, with correct types', async () => {
    writeFileSync(join(app, 'program.mts'), program);
    const example = readProgramExample();
    writeFileSync(join(app, 'readme.mts'), example.code);
    await compile(app, 'program.mts', 'readme.mts');

    const port = await findDevPort();
    const dev = spawn('npx', ['quorate', 'dev', '--port', String(port)], {
      cwd: app,
      detached: true,
    });
    try {
      await printed(dev, 'serving until Ctrl-C');
      const options = { cwd: app, env: { ...process.env, QUORATE_ENDPOINTS: `127.0.0.1:${port}` } };
      const session = readShellExample(port + 3);
      expect((await execute('sh', ['-ec', session.code], options)).stdout).to.equal(session.output);
      expect((await execute('node', ['readme.mjs'], options)).stdout).to.equal(example.output);
      expect(await run(app, 'node', 'program.mjs', `127.0.0.1:${port}`)).to.equal('hello\n');
      for (const asset of ['', 'app.js', 'app.css', 'licenses.txt'])
        expect((await fetch(`http://127.0.0.1:${port + 2}/ui/${asset}`)).status, asset).to.equal(
          200,
        );
    } finally {
      const ended = once(dev, 'close');
      // Signal the whole process group, as Ctrl-C in a terminal does.
      if (dev.exitCode === null && dev.pid !== undefined) process.kill(-dev.pid, 'SIGINT');
      await ended;
    }
  });

  itAtFullSize(
    'runs the quorate/testing examples of docs/develop/testing.md, with correct types',
    async () => {
      writeFileSync(join(app, 'faults.mts'), readTestingExample('ts'));
      writeFileSync(join(app, 'client-faults.mts'), readTestingExample('ts', 1));
      writeFileSync(join(app, 'model.mts'), readTestingExample('ts', 2));
      writeFileSync(join(app, 'lists.mts'), readTestingExample('ts', 3));
      await compile(app, 'faults.mts', 'client-faults.mts', 'model.mts', 'lists.mts');
      expect(await run(app, 'node', 'model.mjs')).to.equal(readTestingExample('text', 2));
      expect(await run(app, 'node', 'lists.mjs')).to.equal(readTestingExample('text', 3));
      expect(await run(app, 'node', 'client-faults.mjs')).to.equal(readTestingExample('text', 1));
      expect(await run(app, 'node', 'faults.mjs')).to.equal('300 operations are linearizable\n');
    },
  );

  itAtFullSize(
    'answers the requests of docs/develop/testing.md in quorate dev --faults',
    async () => {
      const port = await findDevPort();
      const args = ['quorate', 'dev', '--faults', '--data', 'faults', '--port', String(port)];
      const dev = execute('npx', args, { cwd: app });
      const requests = readTestingExample('jsonl');
      dev.child.stdin?.end(`${requests}{"id":"last","verb":"kill","node":9}\n`);
      const lines = (await dev).stdout.trimEnd().split('\n');
      const [ready, ...replies] = lines.map((line) => JSON.parse(line) as Record<string, unknown>);
      expect(ready).to.deep.include({
        event: 'ready',
        endpoints: [0, 10, 20].map((offset) => `127.0.0.1:${port + offset}`),
      });
      expect(replies.pop()).to.deep.equal({
        id: 'last',
        ok: false,
        error: 'kill: no node 9; the ids are 1 to 3',
      });
      expect(replies).to.have.length(requests.trimEnd().split('\n').length);
      expect(replies.filter(({ ok }) => ok !== true)).to.deep.equal([]);
      // The example asks for a leader while node 1 is isolated.
      expect(replies.find(({ id }) => id === 7)?.['node']).to.be.oneOf([2, 3]);
    },
  );

  describe('with the examples of coordination', () => {
    testCoordinationExamples(app, compile);
  });

  // npm installs all development tools and builds the project for this, and ends with the same files.
  itAtFullSize('can be installed from a git repository', async () => {
    const repository = join(directory, 'repository');
    const listed = await run(projectRoot, 'git', 'ls-files', '-co', '--exclude-standard');
    for (const file of listed.trim().split('\n')) {
      // Leave out tests, and the scripts that the build does not run. The package does not contain
      // them, and npm would compile them all.
      const isOurs =
        /^(test|jepsen|scripts)\/(?!build-dashboard|bundl|embed-protos|project-root|protos\/).*\.ts$/.test(
          file,
        );
      if (!isOurs && existsSync(join(projectRoot, file)))
        cpSync(join(projectRoot, file), join(repository, file));
    }
    await run(repository, 'git', 'init', '--quiet');
    await run(repository, 'git', 'add', '--all');
    const author = ['-c', 'user.name=test', '-c', 'user.email=test@localhost'];
    await run(repository, 'git', ...author, 'commit', '--quiet', '--message', 'All');

    const other = emptyProject(join(directory, 'other'));
    await run(other, 'npm', 'install', ...quiet, `git+file://${repository}`);
    const files = (folder: string): Promise<string> =>
      run(join(folder, 'node_modules/quorate'), 'find', '.', '-type', 'f');
    const sorted = (list: string): string[] => list.split('\n').sort();
    expect(sorted(await files(other))).to.deep.equal(sorted(await files(app)));
    expect(await run(other, 'npx', 'quorate', 'demo')).to.match(/nothing lost/);
  });
});
