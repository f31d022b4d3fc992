/** Tests how `quorate kv` handles unusual input, and what it prints. */
import { expect } from 'chai';
import { execFileSync, spawn, type ChildProcess } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { createWriteStream, readFileSync, writeFileSync } from 'node:fs';
import { connect, type Socket } from 'node:net';
import { join } from 'node:path';
import { bytes, text, withCluster, type Fixture } from '../support/fixture.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';

const lineOf = (fields: object): string => `${JSON.stringify(fields)}\n`;

describe('the kv commands of the CLI', function () {
  this.timeout(180_000);

  const withCommand = (
    run: (command: QuorateCommand, fixture: Fixture) => Promise<void>,
  ): Promise<void> =>
    withCluster({ nodes: 1 }, (fixture) =>
      run(new QuorateCommand(fixture.cluster.endpoints), fixture),
    );

  it('store input data unchanged, or reject it with the line number and the cause', () =>
    withCommand(async (command, { client, directory }) => {
      const file = join(directory, 'in.jsonl');
      const load = async (content: Buffer | string, code: number, shown: RegExp): Promise<void> => {
        writeFileSync(file, content);
        await command.expect(argv`kv load ${file}`, code, shown);
      };
      const good = lineOf({ key: 'good', value: 'ü' });
      const latin = Buffer.from(lineOf({ key: 'straße', value: 'x' }), 'latin1');
      await load(Buffer.concat([Buffer.from(good), latin]), 2, /line 2 is not UTF-8/);
      await load(Buffer.from(good, 'utf16le'), 2, /UTF-16/);
      await load(`\uFEFF${lineOf({ key: 'marked', value: 'a\u2028b' })}`, 0, /^1 records loaded/);
      expect(text((await client.get({ key: bytes('marked') })).kv?.value)).to.equal('a\u2028b');

      await command.expect('kv put lock{a} first', 0, /ok/);
      const misnamed =
        '{"if":[{"key":"lock{a}","exists":false}],"then":[{"put":{"key":"lock{a}","value":"second"}}]}';
      await command.expect('kv txn -', 2, /"if".*compare/, misnamed);
      await command.expect('kv get lock{a}', 0, /^first\n$/);
      const keys: (string | undefined)[] = [];
      for await (const { kvs = [] } of client.scan({}))
        keys.push(...kvs.map(({ key }) => text(key)));
      expect(keys.sort()).to.deep.equal(['lock{a}', 'marked']);
    }));

  it("keep a key's expiry time through dump and load, and skip expired keys", () =>
    withCommand(async (command, { client, directory }) => {
      const file = join(directory, 'dump.jsonl');
      await command.expect('kv put session x --ttl 600000ms', 0, /ok/);
      const expiry = async (): Promise<number> =>
        (await client.get({ key: bytes('session') })).kv?.expiresAtMs ?? 0;
      const before = await expiry();
      await command.expect(argv`kv dump ${file}`, 0, /1 records dumped/);
      await command.expect('kv del session', 0, /ok/);
      const old = lineOf({ key: 'old', value: 'x', expires_at_ms: 1_000_000_000_000 });
      writeFileSync(file, `${readFileSync(file, 'utf8')}${old}`);
      await command.expect(
        argv`kv load ${file}`,
        0,
        /^1 records loaded\n1 expired records were skipped/,
      );
      // The load may shift the expiry slightly, whereas a restarted TTL would add minutes.
      expect(await expiry()).to.be.within(before - 1000, before + 60_000);
      expect((await client.get({ key: bytes('old') })).kv ?? undefined).to.equal(undefined);
    }));

  it('print data byte for byte, and mark truncated lists as truncated', () =>
    withCommand(async (command, { cluster, directory }) => {
      const given = join(directory, 'given');
      writeFileSync(given, randomBytes(100_000));
      await command.expect(argv`kv put b --file ${given}`, 0, /ok/);
      const program = join(import.meta.dirname, '../../../src/cli/quorate.js');
      const get = ['kv', 'get', 'b', '--raw', '-e', cluster.endpoints.join(',')];
      const got = execFileSync(process.execPath, [program, ...get]);
      expect(got.equals(readFileSync(given))).to.equal(true);

      const many = Array.from({ length: 7 }, (_, n) => lineOf({ key: `m${n}`, value: 'v' }));
      await command.expect('kv load -', 0, /^7 records/, many.join(''));
      const cut = await command.expect('kv scan --prefix m --limit 6', 0, /6 keys/);
      expect(cut.err).to.match(/more keys exist.*--limit/);
      const whole = await command.expect('kv scan --prefix m --limit 7', 0, /7 keys/);
      expect(whole.err).to.equal('');
    }));

  it('print a one-line error if the output path cannot be written', () =>
    withCommand(async (command, { directory }) => {
      for (const path of ['/no/such/x.jsonl', directory]) {
        const { err } = await command.expect(argv`kv dump ${path}`, 1, /^error: E\w+: /);
        expect(err)
          .to.include(path)
          .and.to.match(/^[^\n]*\n$/);
      }
      await command.expect(argv`kv load ${directory}`, 2, /is a directory/);
      await command.expect('kv dump --resume', 2, /--resume needs the file/);
      await command.expect('kv dump --after a', 2, /add --scan.*upgrade step "Dumps"/);
      const file = join(directory, 'dump');
      writeFileSync(`${file}.cut.partial`, '');
      await command.expect(argv`kv dump ${file} --scan --resume`, 2, /cannot be continued/);
    }));

  it('leave the terminal usable after Ctrl-C, and when a value contains control bytes', () =>
    withCommand(async (command, { directory }) => {
      const pipe = join(directory, 'pipe');
      execFileSync('mkfifo', [pipe]);
      const lines = Array.from({ length: 1000 }, (_, n) => lineOf({ key: `key-${n}`, value: 'v' }));
      // The pipe stays open, so the load is waiting for input when it is interrupted.
      const feed = createWriteStream(pipe);
      feed.on('error', () => undefined).write(lines.join(''));
      let isInterrupted = false;
      const out = await command.inTerminal(['kv', 'load', pipe], (shown, terminal) => {
        if (isInterrupted || !shown.includes('900 records')) return;
        isInterrupted = true;
        terminal.write('\x03');
      });
      feed.destroy();
      expect(out).to.match(/900 records were loaded; continue with --after 'key-899'/);
      const [cursor, wrap] = [out.lastIndexOf('\x1b[?25h'), out.lastIndexOf('\x1b[?7h')];
      expect(cursor).to.be.above(out.lastIndexOf('\x1b[?25l'));
      expect(wrap).to.be.above(out.lastIndexOf('\x1b[?7l'));

      await command.expect("kv put evil '\x1b[2J\x1b[31mhidden'", 0, /ok/);
      expect(await command.inTerminal(['kv', 'get', 'evil'])).to.equal(
        '\\x1b[2J\\x1b[31mhidden\r\n',
      );
      expect((await command.run(['kv', 'get', 'evil'])).out).to.equal('\x1b[2J\x1b[31mhidden\n');
      await command.expect("node label 1 'zone=\x1b[31mred'", 0, /ok/);
      const nodes = await command.inTerminal(['node', 'list']);
      expect(nodes).to.include('zone=\\x1b[31mred').and.to.not.include('\x1b[31m');
      const missing = await command.run(['kv', 'get', '\x1b[2J']);
      expect(missing.err).to.equal('no such key: \\x1b[2J\n');
    }));

  it('finish without waiting for an unreachable endpoint if another endpoint answers', () =>
    withCommand(async (_command, { cluster }) => {
      const deaf = await DeafPort.open();
      try {
        const endpoints = [...cluster.endpoints, `127.0.0.1:${deaf.port}`];
        const begun = performance.now();
        await new QuorateCommand(endpoints).expect('kv incr n', 0, /^1\n$/);
        // Waiting for the unreachable endpoint would take two minutes, the kernel's connect
        // timeout.
        expect(performance.now() - begun).to.be.below(60_000);
      } finally {
        deaf.close();
      }
    }));
});

/**
 * A port that does not even complete TCP handshakes, because its process is stopped and its accept
 * queue is full.
 */
class DeafPort {
  readonly port: number;
  private readonly process: ChildProcess;
  private readonly sockets: readonly Socket[];

  private constructor(port: number, process: ChildProcess) {
    this.port = port;
    this.process = process;
    this.sockets = Array.from({ length: 8 }, () =>
      connect(port, '127.0.0.1').on('error', () => undefined),
    );
  }

  static async open(): Promise<DeafPort> {
    const code = `const s = require('net').createServer().listen(0, '127.0.0.1', 1, () => {
      console.log(s.address().port); process.kill(process.pid, 'SIGSTOP'); });`;
    const child = spawn(process.execPath, ['-e', code], { stdio: ['ignore', 'pipe', 'inherit'] });
    const [port] = (await once(child.stdout, 'data')) as [Buffer];
    return new DeafPort(Number(port.toString()), child);
  }

  close(): void {
    for (const socket of this.sockets) socket.destroy();
    this.process.kill('SIGKILL');
  }
}
