import { expect } from 'chai';
import { execFile, execFileSync, spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify, stripVTControlCharacters } from 'node:util';
import { findFreeBasePort } from '../../../src/cli/local/demo-steps.js';
import { freePorts } from '../../../src/testing/ports.js';
import { wasCreatedSecure } from '../../../src/cli/local/secure.js';
import { itAtFullSize } from '../../support/cases.js';
import { DashboardClient } from '../../support/dashboard-client.js';
import { RedisClient } from '../../support/redis-client.js';
import { argv, quorate, QuorateCommand } from '../support/quorate-command.js';

/** Checks that the printed address serves the page, and its API with keys and actions. */
async function expectDashboard(out: string, nodeCount: number): Promise<void> {
  const url = new URL(/^dashboard: (\S+)$/m.exec(stripVTControlCharacters(out))?.[1] ?? '');
  expect(await (await fetch(url)).text()).to.contain('app.js');
  const page = new DashboardClient(url.host);
  expect(await page.call('GET api/session')).to.include({ mode: 'full', mayOperate: true });
  expect((await page.overview()).nodes).to.have.length(nodeCount);
}

/** Runs the suggested commands in a shell, and returns their output. */
async function runHints(commands: string): Promise<string> {
  const env = { ...process.env, NO_COLOR: '1', NODE: process.execPath, QUORATE: quorate };
  const script = commands.replaceAll('npx quorate', '"$NODE" "$QUORATE"');
  return (await promisify(execFile)('sh', ['-ec', script], { env })).stdout;
}

describe('npm start', function () {
  this.timeout(180_000);

  async function tryHints(out: string): Promise<void> {
    await expectDashboard(out, 3);
    const [, hints = ''] = /another terminal:([^]*)serving until/.exec(out) ?? [];
    expect(await runHints(hints)).to.match(/^ok.*\nhello\nhello\n[^]*pkg:a[^]*; healthy\n$/);
  }

  it('prints a dashboard and commands that work after the demo has killed a node', async () => {
    let tried: Promise<void> | undefined;
    const { code, err } = await new QuorateCommand().run(['demo', '--keep'], '', (out, child) => {
      if (out.includes('serving until Ctrl-C'))
        tried ??= tryHints(out).finally(() => child.kill('SIGINT'));
    });
    await (tried ?? expect.fail(err));
    expect(code, err).to.equal(0);
  });
});

describe('quorate dev (runs a local development cluster)', function () {
  this.timeout(180_000);
  const command = new QuorateCommand();
  let directory: string;
  beforeEach(() => {
    directory = mkdtempSync(join(tmpdir(), 'quorate-dev-'));
  });
  afterEach(() => {
    rmSync(directory, { recursive: true, force: true });
  });

  itAtFullSize(
    'reports a data directory or port that is in use, and a node that has died',
    async () => {
      const port = await findFreeBasePort(2);
      const dev = (data: string, at: number): readonly string[] =>
        argv`dev --nodes 1 --shards 1 --data ${join(directory, data)} --port ${at}`;
      let isServing = false;
      const whileServing = async (child: ChildProcess): Promise<void> => {
        try {
          const inUse = /data directory: .+ is in use by another process[^]*already runs here/;
          await command.expect(
            dev('a', port),
            1,
            /HTTP address \S+ is in use[^]*already runs here/,
          );
          await command.expect(dev('a', port + 10), 1, inUse);
          await command.expect(dev('b', port), 1, /address \S+ is in use by another process/);
        } finally {
          // The other child of `quorate dev` is its watchdog.
          const children = execFileSync('ps', [
            '-ww',
            '-o',
            'pid=,args=',
            '--ppid',
            `${child.pid}`,
          ]);
          const [, node] = /^\s*(\d+) .*--node-id/m.exec(children.toString()) ?? [];
          process.kill(Number(node), 'SIGKILL');
        }
      };
      let tried: Promise<void> | undefined;
      const { code, err } = await command.run(dev('a', port), '', (out, child) => {
        if (isServing || !out.includes('serving until Ctrl-C')) return;
        isServing = true;
        tried = whileServing(child);
      });
      await tried;
      expect(err).to.match(/^node 1 has stopped, SIGKILL\n.*\nerror: all nodes have stopped/);
      expect(code).to.equal(1);
    },
  );

  itAtFullSize(
    'keeps its data when restarted on other ports, even if a node gets a port that another node used before',
    async () => {
      const port = await findFreeBasePort(3);
      const serve = async (at: number, kv: string, shown: RegExp): Promise<void> => {
        let tried: Promise<unknown> | undefined;
        const dev = argv`dev --nodes 2 --shards 1 --data ${directory} --port ${at}`;
        const { code, err } = await command.run(dev, '', (out, child) => {
          if (tried !== undefined || !out.includes('serving until Ctrl-C')) return;
          tried = command
            .expect(['kv', ...kv.split(' '), '-e', `127.0.0.1:${at}`], 0, shown)
            .finally(() => child.kill('SIGINT'));
        });
        await tried;
        expect(code, err).to.equal(0);
      };
      await serve(port, 'put a 1', /^ok/);
      await serve(port + 10, 'get a', /^1\n$/);
    },
  );

  it('starts a cluster with TLS and permissions, and prints example commands that work', async () => {
    const port = await findFreeBasePort(1);
    const dev = argv`dev --secure --nodes 1 --shards 1 --data ${directory} --port ${port}`;
    let tried: Promise<string> | undefined;
    const { code, err, out } = await command.run(dev, '', (text, child) => {
      const [, commands] = /try: ([^]*)serving until Ctrl-C/.exec(text) ?? [];
      if (tried !== undefined || commands === undefined) return;
      tried = runHints(commands).finally(() => child.kill('SIGINT'));
    });
    expect(code, err).to.equal(0);
    expect(await tried).to.match(/leader[^]*\nOK\n[^]*ready/);
    expect(out).to.contain(`Redis applications: rediss://127.0.0.1:${port + 3}/1\n`);
    expect(out).to.match(/its token, shown only now: qt-\w+-\w+\n/);
    // The directory is marked as secure, so the next start does not need --secure.
    expect(wasCreatedSecure(directory)).to.equal(true);
  });

  it("prints the dashboard's address and each node's non-cluster Redis port, and takes the first node's port from an environment variable", async () => {
    const port = await findFreeBasePort(2);
    const [chosen = 0] = await freePorts(1);
    const args = ['dev', '--nodes', '2', '--shards', '1', '--data', directory, '--port', `${port}`];
    const env = {
      ...process.env,
      QUORATE_REDIS_PLAIN_ADDRESS: `127.0.0.1:${chosen}`,
      // This variable is meant for the CLI. A node that read it would not start.
      QUORATE_TLS: join(directory, 'missing'),
    };
    const child = spawn(process.execPath, [quorate, ...args], { env });
    const closed = once(child, 'close');
    try {
      let out = '';
      for await (const piece of child.stdout.iterator({ destroyOnReturn: false })) {
        out += String(piece);
        if (out.includes('serving until Ctrl-C')) break;
      }
      await expectDashboard(out, 2);
      const ports = Array.from(out.matchAll(/^ \d +\d+ +\S+ +\S+:(\d+)/gm), ([, at]) => Number(at));
      expect(ports).to.deep.equal([chosen, port + 13]);
      const [first, second] = ports.map((at) => new RedisClient(at));
      expect([await first?.ask('SET a 1'), await second?.ask('GET a')]).to.deep.equal(['OK', '1']);
      first?.close();
      second?.close();
    } finally {
      child.stdout.resume();
      child.kill('SIGINT');
      await closed;
    }
  });

  it('reports an unusable data directory in one line', async () => {
    const file = join(directory, 'file');
    writeFileSync(file, '');
    const { err } = await command.expect(argv`dev --data ${file}/data`, 1, /^error: ENOTDIR/);
    expect(err).to.match(/^[^\n]*\n$/);
  });
});
