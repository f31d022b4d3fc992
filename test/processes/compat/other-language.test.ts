import { expect } from 'chai';
import { execFile } from 'node:child_process';
import { existsSync, mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { protoFiles, protoDirectory } from '../../../proto/files.js';
import { projectRoot } from '../../../scripts/project-root.js';
import { withCluster } from '../support/fixture.js';
import { buildGo, hasGo } from '../support/go-program.js';

const run = promisify(execFile);
/** Use the system's Python, because other installations rarely see Debian's packages. */
const python = '/usr/bin/python3';

async function isInstalled(): Promise<boolean> {
  try {
    await run(python, ['-c', 'import grpc, google.protobuf']);
    await run('protoc', ['--version']);
    return existsSync('/usr/include/google/protobuf/any.proto');
  } catch {
    return false;
  }
}

describe('a client in Go', function () {
  this.timeout(60_000);
  let workspace: string | undefined;
  let program = '';

  before(async function () {
    if (!(await hasGo())) return this.skip();
    this.timeout(180_000);
    workspace = mkdtempSync(join(tmpdir(), 'quorate-go-'));
    program = join(workspace, 'client');
    await buildGo(workspace, join(projectRoot, 'test/processes/compat/other-language.go'), program);
  });
  after(() => {
    if (workspace !== undefined) rmSync(workspace, { recursive: true, force: true });
  });

  for (const http2 of ['node', 'lean']) {
    it(`can use every kind of RPC, cancel RPCs, and reconnect to a restarted node, --http2 ${http2}`, () =>
      withCluster({ nodes: 1, flags: { http2 } }, async ({ cluster }) => {
        const running = run(program, [cluster.endpoints[0] ?? '']);
        const { stdin, stdout } = running.child;
        stdout?.on('data', (chunk: Buffer | string) => {
          const said = chunk.toString();
          if (said === 'stop\n') void cluster.terminate(1).then(() => stdin?.write('stopped\n'));
          else if (said === 'start\n') cluster.startNode(1);
        });
        expect((await running).stdout).to.equal('stop\nstart\nall well\n');
      }));
  }
});

describe('a client in Python', function () {
  this.timeout(60_000);

  for (const http2 of ['node', 'lean']) {
    it(`can use every kind of RPC with the code that protoc generates, --http2 ${http2}`, async function () {
      // This test needs the Debian packages python3-grpcio, python3-protobuf, protobuf-compiler and
      // libprotobuf-dev, which `.ci/run` installs.
      if (!(await isInstalled())) return this.skip();
      return withCluster({ nodes: 1, flags: { http2 } }, async ({ cluster, directory }) => {
        const generated = join(directory, 'generated');
        mkdirSync(generated);
        const files = [...protoFiles, 'google/rpc/status.proto'];
        await run('protoc', [`-I${protoDirectory}`, `--python_out=${generated}`, ...files]);
        const client = join(projectRoot, 'test/processes/compat/other-language.py');
        const { stdout } = await run(python, [client, generated, cluster.endpoints[0] ?? '']);
        expect(stdout).to.equal('all well\n');
      });
    });
  }
});
