/** Tests signals and a full log disk with real processes. */
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { closeSync, mkdtempSync, openSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { expect } from 'chai';
import { freePorts } from '../../../src/testing/ports.js';
import { quorate } from '../support/quorate-command.js';

const locate = (path: string): string => new URL(`../../../src/${path}`, import.meta.url).href;

/** Runs a script that has the shared signal handling as `signals`, behind an optional wrapper command. */
function runScript(script: string, wrapper: readonly string[] = []) {
  const source = `import * as signals from '${locate('runtime/signals.js')}'; ${script}`;
  const node = [process.execPath, '--inspect-port=0', '--input-type=module', '--eval', source];
  const [program = '', ...args] = [...wrapper, ...node];
  return spawnSync(program, args, { encoding: 'utf8', timeout: 60_000, killSignal: 'SIGKILL' });
}

describe('signals and logs', function () {
  this.timeout(120_000);
  before(function () {
    if (process.platform !== 'linux') this.skip();
  });

  it('opens no debugger at SIGUSR1, and closes one that opened during the start (D791)', () => {
    const { stdout } = runScript(`
      const inspector = await import('node:inspector');
      process.execArgv = [];
      inspector.open(0);
      signals.installSignalDefaults();
      console.log(process.listenerCount('SIGUSR1'), inspector.url() ?? 'closed');`);
    expect(stdout).to.match(/1.* closed\n$/);
  });

  it('ends process 1 with 128 plus the number of the signal, after its clean-up (D794)', function () {
    const wrapper = ['unshare', '--map-root-user', '--pid', '--fork', '--kill-child'];
    if (spawnSync('unshare', [...wrapper.slice(1), 'true']).status !== 0) this.skip();
    const start = 'signals.installSignalDefaults(); setInterval(() => {}, 1000);';
    expect(runScript(`${start} process.kill(1, 'SIGTERM');`, wrapper).status).to.equal(143);
    const { status, stdout } = runScript(
      `${start}
      const release = signals.onStopSignal((signal) => setImmediate(() => {
        console.log('cleaned up');
        release();
        signals.endWithSignal(signal);
        process.exit(1);
      }));
      process.kill(1, 'SIGHUP');`,
      wrapper,
    );
    expect([status, stdout]).to.deep.equal([129, 'cleaned up\n']);
  });

  it('keeps a service running whose output goes to a full disk', () => {
    const { status } = runScript(
      `(await import('${locate('cli/service-output.js')}')).treatOutputAsLog();
      process.stdout.write('a line\\n', () => setImmediate(() => process.exit(42)));`,
      ['sh', '-c', 'exec "$@" > /dev/full', 'sh'],
    );
    expect(status).to.equal(42);
  });

  it('keeps a node running whose log disk is full, and stops it gracefully at SIGHUP', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-signals-'));
    const [client, peer, http] = (await freePorts(3)).map((port) => `127.0.0.1:${port}`);
    const flags =
      `--cluster-id c --seeds ${client} --bootstrap --bootstrap-replicas 1 --bootstrap-shards 1 ` +
      `--client-address ${client} --peer-address ${peer} --http-address ${http} --redis-address off`;
    const args = [quorate, 'server', '--data-directory', directory, ...flags.split(' ')];
    const full = openSync('/dev/full', 'w');
    const server = spawn(process.execPath, args, { stdio: ['ignore', full, full] });
    closeSync(full);
    const exited = once(server, 'exit');
    const isReady = (): Promise<boolean> =>
      fetch(`http://${http}/readyz`).then(
        ({ ok }) => ok,
        () => false,
      );
    try {
      while (server.exitCode === null && !(await isReady())) await sleep(50);
      const metrics = await (await fetch(`http://${http}/metrics`)).text();
      expect(metrics).to.match(/^quorate_log_lines_dropped_total\S* [1-9]/m);
      server.kill('SIGHUP');
      expect(await exited).to.deep.equal([0, null]);
    } finally {
      server.kill('SIGKILL');
      await exited;
      rmSync(directory, { recursive: true });
    }
  });
});
