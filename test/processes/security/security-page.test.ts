/** Runs what docs/operate/security.md prints: a cluster with TLS and rights, and its clients. */
import { expect } from 'chai';
import { execFile, execFileSync, spawnSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { protoFiles, protoDirectory } from '../../../proto/files.js';
import { projectRoot } from '../../../scripts/project-root.js';
import { buildGo, hasGo } from '../support/go-program.js';
import { freePortPrefix } from '../support/page-ports.js';
import { quorate } from '../support/quorate-command.js';

const python = '/usr/bin/python3';

/** Returns whether a program runs successfully with these arguments. */
function hasProgram(name: string, args = ['--version']): boolean {
  return spawnSync(name, args, { stdio: 'ignore' }).status === 0;
}

/** Checks for the Debian packages python3-grpcio, python3-protobuf and protobuf-compiler. */
const hasPython = (): boolean =>
  hasProgram(python, ['-c', 'import grpc, google.protobuf']) && hasProgram('protoc');

describe('the steps of docs/operate/security.md', function () {
  this.timeout(180_000);

  let stdout = '';

  before('run the page, with every client that is installed', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-secure-'));
    const prefix = await freePortPrefix();
    const readAdapted = (path: string): string =>
      readFileSync(join(projectRoot, 'docs', path), 'utf8')
        .replaceAll('7389', String(Number(`${prefix}10`) - 21))
        .replaceAll('127.0.0.1:74', `127.0.0.1:${prefix}`)
        // A shorter scrape interval and fewer nodes make the test faster.
        .replace('scrape_interval: 15s', 'scrape_interval: 1s')
        .replace('nodes="1 2 3 4 5"', 'nodes="1 2 3"')
        .replace('quorate=node_modules/.bin/quorate', 'quorate="node quorate.js"')
        .replace('node_modules/quorate/proto', protoDirectory);
    for (const name of ['get.mjs', 'get.py', 'get.go'])
      writeFileSync(join(directory, name), readAdapted(`examples/tls/${name}`));
    symlinkSync(quorate, join(directory, 'quorate.js'));
    const blocks = [...readAdapted('operate/security.md').matchAll(/^```(sh|yaml)\n(.*?)^```/gms)];
    for (const [, , text = ''] of blocks) {
      const [, name] = /^# ([a-z]+\.\w+)\n/.exec(text) ?? [];
      if (name !== undefined) writeFileSync(join(directory, name), text);
    }
    symlinkSync(join(projectRoot, 'node_modules'), join(directory, 'node_modules'));
    const lines = blocks.flatMap(([, language, text]) => (language === 'sh' ? [text] : []));
    const clients = ['node get.mjs'];
    if (hasPython()) {
      const files = [...protoFiles, 'google/rpc/status.proto'];
      execFileSync('protoc', [`-I${protoDirectory}`, `--python_out=${directory}`, ...files]);
      clients.push(`${python} get.py`);
    }
    if (await hasGo()) {
      await buildGo(directory, join(directory, 'get.go'), join(directory, 'get-go'));
      clients.push('./get-go');
    }
    if (hasProgram('prometheus')) {
      const port = Number(`${prefix}90`);
      clients.push(
        `prometheus --config.file=prometheus.yml --web.listen-address=127.0.0.1:${port} 2> prometheus.log &`,
        'echo $! > node-prometheus.pid',
        `for try in $(seq 100); do
          seen=$(promtool query instant http://127.0.0.1:${port} 'sum(up)' 2>&1 || true)
          case "$seen" in *'=> 3 '*) echo Prometheus sees all; break;; esac
          sleep 0.2
        done`,
      );
    }
    // The script's output closes when the last node exits.
    const script = ["trap 'kill $(cat node-*.pid)' EXIT", 'trap exit TERM', ...lines, ...clients];
    try {
      ({ stdout } = await promisify(execFile)('sh', ['-ec', script.join('\n')], {
        cwd: directory,
        timeout: 100_000,
      }));
    } finally {
      rmSync(directory, { recursive: true });
    }
  });

  it('start a cluster with TLS and permissions, which the CLI and Node.js can read from', () => {
    expect(stdout)
      .to.match(/^hello\n# HELP/m)
      .and.to.match(/^Node got hello$/m);
  });

  const clients = [
    { name: 'Go', isInstalled: hasGo, printed: /^Go got hello$/m },
    { name: 'Python', isInstalled: hasPython, printed: /^Python got hello$/m },
    {
      name: 'Prometheus',
      isInstalled: () => hasProgram('prometheus'),
      printed: /^Prometheus sees all$/m,
    },
  ];
  for (const { name, isInstalled, printed } of clients)
    it(`let ${name} read from the cluster`, async function () {
      if (!(await isInstalled())) this.skip();
      expect(stdout).to.match(printed);
    });
});
