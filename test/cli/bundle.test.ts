/** Runs the CLI's bundle and its code cache from a copy, whose files the tests damage. */
import { spawnSync, type SpawnSyncReturns } from 'node:child_process';
import {
  chmodSync,
  cpSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { expect } from 'chai';
import { projectRoot } from '../../scripts/project-root.js';
import { chooseBundle, keyCommands } from '../../src/cli/load-bundle.js';

const [bundleName, cacheName] = ['quorate-keys.bundle.js', 'quorate-keys.bundle.cache'];
/** The copy has no other modules and no libraries, so a command that succeeds has run from the bundle. */
const copiedNames = [
  'quorate.js',
  'load-bundle.js',
  '../runtime/signals.js',
  bundleName,
  cacheName,
  'quorate.bundle.js',
];

describe('the bundle of the CLI', () => {
  let root = '';
  const locate = (name: string): string => join(root, 'dist/src/cli', name);
  const listPaths = (): string[] =>
    readdirSync(root, { recursive: true, encoding: 'utf8' }).map((path) => join(root, path));

  beforeEach(() => {
    root = mkdtempSync(join(tmpdir(), 'quorate-bundle-'));
    cpSync(join(projectRoot, 'package.json'), join(root, 'package.json'));
    for (const name of copiedNames) cpSync(join(projectRoot, 'dist/src/cli', name), locate(name));
    for (const name of ['home', 'tmp']) mkdirSync(join(root, name));
  });

  afterEach(() => {
    for (const path of listPaths()) chmodSync(path, 0o700);
    rmSync(root, { recursive: true });
  });

  function runNode(args: readonly string[], env: NodeJS.ProcessEnv = {}): SpawnSyncReturns<string> {
    // The build has made the cache under the V8 flags of this variable.
    const { NODE_OPTIONS } = process.env;
    return spawnSync(process.execPath, args, {
      env: { NODE_OPTIONS, HOME: join(root, 'home'), TMPDIR: join(root, 'tmp'), ...env },
      encoding: 'utf8',
      timeout: 20_000,
    });
  }

  /** Runs `script` with the loaded bundle in the variable `bundle`, and returns its output. */
  function runWithBundle(script: string, prelude = '', flags: readonly string[] = []): string {
    const { stdout, stderr } = runNode([
      ...flags,
      '--input-type=module',
      '--eval',
      `${prelude}
      const { loadBundle } = await import(${JSON.stringify(pathToFileURL(locate('load-bundle.js')))});
      const bundle = loadBundle('quorate-keys');
      ${script}`,
    ]);
    expect(stderr).to.equal('');
    return stdout;
  }

  /** Prints a help page from the bundle. The output begins with whether V8 has used the cache. */
  const printHelp = (prelude?: string, flags?: readonly string[]): string =>
    runWithBundle(
      `console.log(bundle.isCacheUsed ? 'cached' : 'compiled');
      process.argv = ['node', 'get', '--help'];
      await bundle.exports.runProcess();`,
      prelude,
      flags,
    );

  function editFile(name: string, edit: (content: Buffer) => Buffer | string): void {
    writeFileSync(locate(name), edit(readFileSync(locate(name))));
  }

  it("uses the build's cache on the version of Node.js that has run the build", () => {
    const [version, , , arch] = readFileSync(locate(cacheName), 'latin1').split(/\s/, 4);
    const state = version === process.version && arch === process.arch ? 'cached' : 'compiled';
    expect(printHelp()).to.contain(`${state}\nUsage: quorate get`);
  });

  it('ignores the cache of another bundle of the same length', () => {
    editFile(bundleName, (code) =>
      String(code).replace('Command("quorate")', 'Command("changed")'),
    );
    expect(printHelp()).to.match(/^compiled\nUsage: changed get/);
  });

  it('ignores the cache of another version of Node.js', () => {
    const prelude = "Object.defineProperty(process, 'version', { value: 'v99.0.0' });";
    expect(printHelp(prelude)).to.match(/^compiled\nUsage: quorate get/);
  });

  it('runs silently when V8 rejects the cache because of its flags', () => {
    expect(printHelp('', ['--no-lazy-feedback-allocation'])).to.match(
      /^compiled\nUsage: quorate get/,
    );
  });

  const flipBit = (content: Buffer): Buffer => {
    const middle = content.length >> 1;
    content.writeUInt8(content.readUInt8(middle) ^ 1, middle);
    return content;
  };
  for (const [state, damage] of [
    ['missing', (): void => rmSync(locate(cacheName))],
    ['truncated', (): void => editFile(cacheName, (content) => content.subarray(0, 100_000))],
    ['damaged in one bit', (): void => editFile(cacheName, flipBit)],
  ] as const)
    it(`runs without a cache that is ${state}`, () => {
      damage();
      expect(printHelp()).to.match(/^compiled\nUsage: quorate get/);
    });

  it('runs from a read-only installation, and writes no file even if the cache is missing', () => {
    rmSync(locate(cacheName));
    for (const path of listPaths()) if (path.includes(join(root, 'dist'))) chmodSync(path, 0o555);
    const listChanges = (): string[] =>
      listPaths().map((path) => `${path} ${statSync(path).mtimeMs}`);
    const before = listChanges();
    const { status, stdout, stderr } = runNode([locate('quorate.js'), 'get', '--help']);
    expect({ status, stderr }).to.deep.equal({ status: 0, stderr: '' });
    expect(stdout).to.contain('Usage: quorate get');
    expect(listChanges()).to.deep.equal(before);
  });

  it('names the function in a stack trace, at a line below the name of its module', () => {
    const stack = runWithBundle(`process.stdout.on = () => { throw new Error('fault'); };
      await bundle.exports.runProcess().catch((error) => process.stdout.write(error.stack));`);
    const [, line] =
      /runProcess \(quorate\/dist\/src\/cli\/quorate-keys\.bundle\.js:(\d+):/.exec(stack) ?? [];
    const above = readFileSync(locate(bundleName), 'utf8').split('\n', Number(line));
    expect(above.at(-1), stack).to.contain('process.stdout.on(');
    expect(above.findLast((text) => text.startsWith('// dist/'))).to.equal(
      '// dist/src/cli/run-process.js',
    );
  });

  it('runs the separate modules with QUORATE_UNBUNDLED=1, and without a bundle', () => {
    writeFileSync(
      locate('run-process.js'),
      "export const runProcess = () => console.log('modules');",
    );
    const args = [locate('quorate.js'), 'get', '--help'];
    expect(runNode(args, { QUORATE_UNBUNDLED: '1' }).stdout).to.equal('modules\n');
    rmSync(locate(bundleName));
    expect(runNode(args).stdout).to.equal('modules\n');
  });

  it('has the commands for keys in the small bundle, and the others in the full one', () => {
    expect(readFileSync(locate(bundleName), 'utf8')).not.to.contain('// dist/src/cli/backup/');
    for (const command of [...keyCommands, 'backup'])
      expect(runNode([locate('quorate.js'), command, '--help']).stdout).to.contain(
        `Usage: quorate ${command}`,
      );
  });

  it('never runs a server or a recovery', () => {
    for (const args of [['server'], ['--', 'server', '--help'], ['recover', 'plan']])
      expect(chooseBundle(args), args.join(' ')).to.equal(undefined);
  });
});
