/** Runs the programs of docs/examples/coordination/, in both languages together, against one cluster. */
import { expect } from 'chai';
import { execFile, spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { cpSync, existsSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { LoopbackNetwork } from '../../../src/testing/network/loopback.js';
import { allLinks } from '../../../src/testing/network/network.js';
import { bytes, startCluster, type RunningCluster } from '../support/fixture.js';

const waitMsMax = 30_000;
/** Use the system's Python, because other installations rarely see Debian's packages. */
const python = '/usr/bin/python3';
const pythonPlugin = '/usr/bin/grpc_python_plugin';
/** A process that is going to be killed has a short TTL, so that the test waits little. */
const shortTtlSeconds = 4;
const longTtlSeconds = 600;
const examples = ['config-reload', 'service-discovery', 'leader-election'] as const;

type Example = (typeof examples)[number];
type Language = 'ts' | 'py';

interface Program {
  readonly child: ChildProcess;
  readonly closed: Promise<unknown>;
  output: string;
}

/** Copies the examples out of the package, and generates the Python client from its protos. */
async function prepare(app: string): Promise<void> {
  cpSync(join(app, 'node_modules/quorate/docs/examples/coordination'), app, { recursive: true });
  const outputs = ['--python_out=.', '--grpc_python_out=.'];
  const plugin = `--plugin=protoc-gen-grpc_python=${pythonPlugin}`;
  const protos = ['quorate/v1/kv.proto', 'quorate/v1/errors.proto'];
  const args = ['-Inode_modules/quorate/proto', plugin, ...outputs, ...protos];
  await promisify(execFile)('protoc', args, { cwd: app });
}

/** Defines the tests. `app` is a project in which the package is installed. */
export function testCoordinationExamples(
  app: string,
  compile: (project: string, ...files: string[]) => Promise<void>,
): void {
  let running: RunningCluster;
  const network = new LoopbackNetwork();
  const programs: Program[] = [];

  function start(language: Language, example: Example, ...args: (string | number)[]): Program {
    const [command, file] =
      language === 'ts'
        ? [process.execPath, `${example}.mjs`]
        : [python, `${example.replace('-', '_')}.py`];
    const env = { ...process.env, QUORATE_ENDPOINTS: running.cluster.endpoints.join(',') };
    const child = spawn(command, [file, ...args.map(String)], { cwd: app, env });
    const program = { child, closed: once(child, 'close'), output: '' };
    for (const stream of [child.stdout, child.stderr])
      stream.on('data', (piece: Buffer) => (program.output += piece.toString()));
    programs.push(program);
    return program;
  }

  async function waitFor(what: string, isMet: () => boolean | Promise<boolean>): Promise<void> {
    try {
      await running.cluster.waitFor(what, waitMsMax, async () => isMet());
    } catch (cause) {
      const outputs = programs.map(
        ({ child, output }) => `${child.spawnargs.join(' ')}:\n${output}`,
      );
      throw new Error(`no ${what}\n${outputs.join('\n')}`, { cause });
    }
  }

  const waitForLastLine = (line: string, ...all: Program[]): Promise<void> =>
    waitFor(line, () => all.every(({ output }) => output.endsWith(`${line}\n`)));

  async function interrupt({ child, closed }: Program): Promise<void> {
    child.kill('SIGINT');
    expect(await closed).to.deep.equal([0, null]);
  }

  before(async function () {
    // The Debian packages python3-grpcio and protobuf-compiler-grpc are installed by `.ci/run`.
    if (!existsSync(pythonPlugin)) return this.skip();
    await Promise.all([
      prepare(app).then(() => compile(app, ...examples.map((name) => `${name}.mts`))),
      startCluster({ shards: 2, network }).then((started) => (running = started)),
    ]);
  });
  afterEach(async () => {
    for (const { child } of programs) child.kill('SIGKILL');
    await Promise.all(programs.splice(0).map(({ closed }) => closed));
  });
  after(() => running?.stop());

  it('registers services, and removes one that stops or is killed', async () => {
    const register = (language: Language, id: string, ttlSeconds: number): Program =>
      start(language, 'service-discovery', id, `${id}:80`, ttlSeconds);
    const [a, b] = [register('ts', 'a', longTtlSeconds), register('py', 'b', longTtlSeconds)];
    await waitForLastLine('web: a:80 b:80', a, b);
    const d = register('py', 'd', shortTtlSeconds);
    await waitForLastLine('web: a:80 b:80 d:80', a, b, d);
    const c = register('ts', 'c', shortTtlSeconds);
    await waitForLastLine('web: a:80 b:80 c:80 d:80', a, b, c, d);
    // The Python process outlives a lease that was granted after its own, so it must have renewed.
    c.child.kill('SIGKILL');
    await waitForLastLine('web: a:80 b:80 d:80', a, b, d);
    await interrupt(a);
    await interrupt(b);
    await waitForLastLine('web: d:80', d);
  });

  it('elects one leader at a time across both languages, with rising fences', async () => {
    const { client } = running;
    const candidates = new Map<string, Program>();
    for (const [name, language, ttlSeconds] of [
      ['ann', 'py', longTtlSeconds],
      ['bob', 'ts', shortTtlSeconds],
      ['cy', 'py', shortTtlSeconds],
      ['di', 'ts', longTtlSeconds],
    ] as const) {
      candidates.set(name, start(language, 'leader-election', name, ttlSeconds));
      await waitFor(`${name} in the queue`, async () => {
        for await (const { kvs = [] } of client.range({ prefix: bytes('lock/{scheduler}/') }))
          if (kvs.length === candidates.size) return true;
        return false;
      });
    }
    let lastFence = 0;
    for (const [name, program] of candidates) {
      await waitFor(`a job of ${name}`, async () => {
        const { kv } = await client.get({ key: bytes('{scheduler}/last-run') });
        return Buffer.from(kv?.value ?? []).toString() === name && program.output.includes('\n');
      });
      const fence = Number(/^\w+ leads with fence (\d+)\n$/.exec(program.output)?.[1]);
      expect(fence, program.output).to.be.above(lastFence);
      expect(await client.leader('scheduler')).to.include({ fence });
      lastFence = fence;
      candidates.delete(name);
      for (const { output } of candidates.values()) expect(output).to.equal('');
      if (name === 'bob' || name === 'cy') program.child.kill('SIGKILL');
      else await interrupt(program);
    }
    expect(await client.leader('scheduler')).to.equal(undefined);
  });

  it('keeps a Python service registered, and a Python leader working, while their node is isolated', async () => {
    const { client, cluster } = running;
    const readLastRun = async (): Promise<number> =>
      (await client.get({ key: bytes('{scheduler}/last-run') })).kv?.revision ?? 0;
    const service = start('py', 'service-discovery', 'e', 'e:80', 12);
    const leader = start('py', 'leader-election', 'eve', longTtlSeconds);
    await waitForLastLine('web: e:80', service);
    await waitFor('a leader', () => leader.output.includes('leads'));
    await network.cut(allLinks(cluster.ids).filter(({ from, to }) => from === 1 || to === 1));
    try {
      // The service outlives a later lease with the same TTL only if it has renewed at another node.
      const { lease } = await client.grant({
        key: bytes('{services}/leases/unused'),
        ttlMs: 12_000,
      });
      const key = bytes('{services}/unused');
      await client.put({ key, value: key, lease });
      await waitFor('expiry', async () => !(await client.get({ key })).found);
      expect((await client.get({ key: bytes('{services}/web/e') })).found, service.output).to.equal(
        true,
      );
      const lastRun = await readLastRun();
      await waitFor('further job', async () => (await readLastRun()) > lastRun);
      await Promise.all([interrupt(service), interrupt(leader)]);
    } finally {
      await network.cut([]);
    }
    await cluster.waitUntilReady(waitMsMax);
  });

  it('reloads the configuration, and misses no change while its node dies', async () => {
    const { client, cluster } = running;
    const put = (name: string, value: string): Promise<unknown> =>
      client.put({ key: bytes(`{config}/${name}`), value: bytes(value) });
    await put('color', 'blue');
    const readers = [start('ts', 'config-reload'), start('py', 'config-reload')];
    await waitForLastLine('config: {"color":"blue"}', ...readers);
    await client.command(bytes('{config}/'), [
      'MSET',
      '{config}/color',
      'red',
      '{config}/size',
      '9',
    ]);
    await waitForLastLine('config: {"color":"red","size":"9"}', ...readers);
    for (const { output } of readers) expect(output.split('\n'), output).to.have.length(3);
    for (const { child } of readers) child.kill('SIGSTOP');
    await cluster.kill(1);
    await put('size', '10');
    await client.delete({ key: bytes('{config}/color') });
    for (const { child } of readers) child.kill('SIGCONT');
    await waitForLastLine('config: {"size":"10"}', ...readers);
  });
}
