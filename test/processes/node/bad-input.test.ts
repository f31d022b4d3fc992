import { randomBytes } from 'node:crypto';
import { execFileSync, spawn } from 'node:child_process';
import {
  mkdirSync,
  mkdtempSync,
  openSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
  writeSync,
  closeSync,
  readSync,
} from 'node:fs';
import { once } from 'node:events';
import { tmpdir } from 'node:os';
import { extname, join } from 'node:path';
import { expect } from 'chai';
import { Connections } from '../../../src/client/connections.js';
import { KvError, QuorateClient, type OperationMessage } from '../../../src/client/index.js';
import { rpc } from '../../../src/wire/rpc.js';
import { callUnary } from '../../../src/client/unary-call.js';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { bytes, followerOf, text, withCluster } from '../support/fixture.js';

interface Ended {
  readonly code: number | null;
  readonly stderr: string;
}

const here = extname(import.meta.filename);
const main = join(import.meta.dirname, `../../../src/main${here}`);
const cli = join(import.meta.dirname, `../../../src/cli/quorate${here}`);

/** Runs the server or the CLI until it exits. */
async function run(
  program: string,
  args: readonly string[],
  env: NodeJS.ProcessEnv = process.env,
): Promise<Ended & { stdout: string }> {
  const child = spawn(process.execPath, [...process.execArgv, program, ...args], {
    env,
    stdio: ['ignore', 'pipe', 'pipe'],
  });
  let stderr = '';
  let stdout = '';
  child.stderr.on('data', (chunk: Buffer) => (stderr += chunk.toString()));
  child.stdout.on('data', (chunk: Buffer) => (stdout += chunk.toString()));
  const timer = setTimeout(() => child.kill('SIGKILL'), 20_000);
  await once(child, 'close');
  clearTimeout(timer);
  return { code: child.exitCode, stderr, stdout };
}

async function errorOf(promise: Promise<unknown>): Promise<KvError> {
  try {
    await promise;
  } catch (error) {
    if (error instanceof KvError) return error;
    throw error;
  }
  throw new Error('the call did not fail');
}

async function rawBatch(
  endpoint: string,
  operations: readonly OperationMessage[],
): Promise<KvError> {
  const connections = new Connections();
  try {
    const request = { operations: [...operations] };
    const deadline = Date.now() + 10_000;
    return await errorOf(callUnary(connections, rpc.batch, request, { deadline, endpoint }));
  } finally {
    connections.close();
  }
}

function flagsOf(
  cluster: LocalCluster,
  node: number,
  changed: Readonly<Record<string, string>> = {},
): string[] {
  const { clientAddress, peerAddress, httpAddress, directory } = cluster.node(node);
  const flags: Record<string, string> = {
    'cluster-id': 'local',
    'node-id': String(node),
    'data-directory': directory,
    'client-address': clientAddress,
    'peer-address': peerAddress,
    'http-address': httpAddress,
    'initial-cluster': cluster.nodes
      .map((each) => `${each.node}=${each.peerAddress}/${each.clientAddress}`)
      .join(','),
    ...changed,
  };
  return Object.entries(flags).flatMap(([name, value]) => [`--${name}`, value]);
}

describe('bad input to a running cluster', function () {
  this.timeout(120_000);

  it('is rejected if it is too large, with an error that states its size and the limit, and nothing is applied', async () => {
    await withCluster({ nodes: 1 }, async ({ client, cluster }) => {
      const big = await errorOf(
        client.put({ key: bytes('k'), value: Buffer.alloc(4 * 1024 * 1024 + 1) }),
      );
      expect([big.code, big.fields.limit, big.fields.size]).to.deep.equal([
        'KV_TOO_LARGE',
        4 * 1024 * 1024,
        4 * 1024 * 1024 + 1,
      ]);
      const longKey = await errorOf(
        client.put({ key: Buffer.alloc(4097, 'k'), value: bytes('v') }),
      );
      expect([longKey.code, longKey.fields.limit]).to.deep.equal(['KV_TOO_LARGE', 4096]);
      expect(
        (await errorOf(client.put({ key: new Uint8Array(), value: bytes('v') }))).message,
      ).to.contain('key is empty');
      const many = Array.from({ length: 10_001 }, () => ({ get: { key: bytes('k') } }));
      // Send a raw RPC, because the client's batch() would split these operations into two
      // requests.
      const tooMany = await rawBatch(cluster.endpoints[0] ?? '', many);
      expect([tooMany.code, tooMany.fields.limit, tooMany.fields.size]).to.deep.equal([
        'KV_TOO_LARGE',
        10_000,
        10_001,
      ]);
      const both = await errorOf(
        client.put({ key: bytes('k'), value: bytes('v'), ifAbsent: true, ifRevision: 3 }),
      );
      expect(both.code).to.equal('KV_INVALID');
      await client.put({ key: bytes('word'), value: bytes('abc') });
      expect((await errorOf(client.increment({ key: bytes('word'), delta: 1 }))).code).to.equal(
        'KV_NOT_INTEGER',
      );
      expect((await client.get({ key: bytes('k') })).found).to.equal(false);
      for (const error of [big, longKey, tooMany, both])
        expect(error.outcome).to.equal('notApplied');
      expect((await cluster.status(1))?.nodeId).to.equal(1);
    });
  });

  it('makes a CLI command exit with a clear message and the documented exit code', async () => {
    await withCluster({ nodes: 1 }, async ({ cluster }) => {
      const endpoint = cluster.endpoints.join();
      const quorate = (...args: string[]) => run(cli, [...args, '-e', endpoint]);
      expect((await quorate('kv', 'put', 'k', 'v')).code).to.equal(0);
      expect((await quorate('kv', 'get', 'k')).stdout).to.equal('v\n');
      expect((await quorate('kv', 'get', 'absent')).code).to.equal(1);
      expect((await quorate('kv', 'put', 'k')).code).to.equal(2);
      expect((await quorate('kv', 'incr', 'k', 'lots')).stderr).to.contain(
        'delta must be an integer from',
      );
      expect((await quorate('kv', 'scan', '--slot', '16384')).stderr).to.contain('from 0 to 16383');
      expect((await quorate('kv', 'nonsense')).code).to.equal(2);
      expect((await quorate('status')).code).to.equal(0);
      const nobody = await run(cli, ['kv', 'get', 'k', '-e', '127.0.0.1:1', '--timeout', '500']);
      expect(nobody.code).to.equal(1);
      expect(nobody.stderr).to.contain('127.0.0.1:1');
    });
  });
});

describe('a node that is started incorrectly', function () {
  this.timeout(120_000);

  it('rejects a data directory in use, the directory of another node, and a port in use', async () => {
    await withCluster({ nodes: 2 }, async ({ cluster, client }) => {
      const free = {
        'client-address': '127.0.0.1:0',
        'peer-address': '127.0.0.1:0',
        'http-address': '127.0.0.1:0',
      };
      const locked = await run(main, flagsOf(cluster, 1, free));
      expect(locked.code).to.equal(1);
      expect(locked.stderr)
        .to.contain(cluster.node(1).directory)
        .and.match(/in use|locked/);

      const other = await run(
        main,
        flagsOf(cluster, 2, { ...free, 'data-directory': cluster.node(1).directory }),
      );
      expect(other.code).to.equal(1);
      expect(other.stderr).to.contain('belongs to node 1').and.contain('--data-directory');

      const cluster2 = await run(main, flagsOf(cluster, 1, { ...free, 'cluster-id': 'another' }));
      expect(cluster2.code).to.equal(1);
      expect(cluster2.stderr).to.contain("belongs to node 1 of cluster 'local'");

      const elsewhere = mkdtempSync(join(tmpdir(), 'quorate-test-'));
      const port = await run(main, flagsOf(cluster, 1, { 'data-directory': elsewhere }));
      rmSync(elsewhere, { recursive: true });
      expect(port.code).to.equal(1);
      expect(port.stderr).to.contain('in use');

      await client.put({ key: bytes('still'), value: bytes('serving') });
    });
  });

  it('prints every error in its configuration and exits with code 2', async () => {
    const folder = mkdtempSync(join(tmpdir(), 'quorate-test-'));
    const file = join(folder, 'q.toml');
    writeFileSync(
      file,
      'tickMs = 0\nengine = "x"\nclientAddress = ""\nbogus = 1\nlogLevel = "loud"\n',
    );
    const { code, stderr } = await run(main, [
      '--config',
      file,
      '--cluster-id',
      'c',
      '--node-id',
      '1',
      '--data-directory',
      folder,
      '--initial-cluster',
      '1=a:1/a:2',
    ]);
    rmSync(folder, { recursive: true });
    expect(code).to.equal(2);
    for (const name of ['tickMs', 'engine', 'clientAddress', 'bogus', 'logLevel'])
      expect(stderr).to.contain(name);
  });

  it('R44: rejects a Raft log that is corrupt in the middle, and names the file, offset and remedy', async () => {
    await withCluster({}, async ({ cluster, client }) => {
      for (let n = 0; n < 50; n++)
        await client.put({ key: bytes(`k${n}`), value: bytes(String(n)) });
      const damaged = await followerOf(cluster);
      await cluster.kill(damaged);
      const folder = join(cluster.node(damaged).directory, 'raft-log');
      const segment = join(folder, readdirSync(folder).sort()[0] ?? '');
      flipByte(segment, Math.floor(statSync(segment).size / 2));
      const ended = await run(main, flagsOf(cluster, damaged));
      expect(ended.code).to.equal(1);
      expect(ended.stderr)
        .to.contain(segment)
        .and.match(/at byte \d+/)
        .and.contain('damaged');
      for (let n = 0; n < 50; n++)
        expect(text((await client.get({ key: bytes(`k${n}`) })).kv?.value)).to.equal(String(n));
    });
  });

  it('R24: is rejected by its peers if it returns under its old id with a wiped disk', async () => {
    await withCluster({}, async ({ cluster, client }) => {
      await client.put({ key: bytes('a'), value: bytes('1') });
      const wiped = await followerOf(cluster);
      await cluster.kill(wiped);
      rmSync(cluster.node(wiped).directory, { recursive: true });
      mkdirSync(cluster.node(wiped).directory);
      cluster.startNode(wiped);
      await cluster.waitFor('the refusal is in its log', 20_000, () =>
        Promise.resolve(
          readFileSync(cluster.node(wiped).logFile, 'utf8').includes('OTHER_DIRECTORY'),
        ),
      );
      expect(text((await client.get({ key: bytes('a') })).kv?.value)).to.equal('1');
    });
  });
});

describe('a cluster whose disks fill up', function () {
  this.timeout(120_000);

  it('R46: rejects writes with a clear error code, still serves reads and deletes, and loses nothing', async function () {
    const mount = mkdtempSync(join(tmpdir(), 'quorate-full-'));
    try {
      execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=192m', 'tmpfs', mount], { stdio: 'pipe' });
    } catch (error) {
      rmSync(mount, { recursive: true });
      console.log(`      skipped: cannot mount a small tmpfs (needs root): ${String(error)}`);
      this.skip();
    }
    try {
      await fillUp(mount);
    } finally {
      execFileSync('umount', ['-l', mount]);
      rmSync(mount, { recursive: true });
    }
  });
});

async function fillUp(mount: string): Promise<void> {
  const { LocalCluster } = await import('../../../src/testing/local-cluster.js');
  const cluster = await LocalCluster.start({
    nodes: 1,
    directory: mount,
    basePort: 0,
    flags: { 'disk-reserve-mib': '96', 'segment-mib': '4', 'engine-memory-mib': '8' },
  });
  const client = new QuorateClient({ endpoints: cluster.endpoints });
  try {
    // Random bytes cannot be compressed.
    const value = randomBytes(256 * 1024);
    const written: string[] = [];
    let refusal: KvError | undefined;
    for (let n = 0; n < 1000 && refusal === undefined; n++) {
      await client.put({ key: bytes(`k${n}`), value }, { timeoutMs: 3000 }).then(
        () => written.push(`k${n}`),
        (error: unknown) => {
          if (error instanceof KvError && error.code === 'KV_DISK_FULL') refusal = error;
          else throw error;
        },
      );
    }
    expect(refusal?.outcome).to.equal('notApplied');
    expect(refusal?.message).to.contain('disk');
    expect((await client.get({ key: bytes('k0') })).found).to.equal(true);
    await client.delete({ key: bytes('k0') });
    await cluster.kill(1);
    cluster.startNode(1);
    await cluster.waitUntilReady(30_000);
    expect((await client.get({ key: bytes('k0') })).found).to.equal(false);
    for (const key of written.slice(1))
      expect((await client.get({ key: bytes(key) })).found, key).to.equal(true);
  } finally {
    client.close();
    await cluster.stop();
  }
}

function flipByte(file: string, offset: number): void {
  const handle = openSync(file, 'r+');
  const byte = Buffer.alloc(1);
  readSync(handle, byte, 0, 1, offset);
  byte[0] = (byte[0] ?? 0) ^ 0x40;
  writeSync(handle, byte, 0, 1, offset);
  closeSync(handle);
}
