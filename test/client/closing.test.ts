import { expect } from 'chai';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { connect } from 'node:net';
import { join } from 'node:path';
import type { QuorateClient } from '../../src/client/index.js';
import type { KvError } from '../../src/runtime/errors.js';
import { bytes, errorOf, until, withNodes } from './support/fake-cluster.js';
import { itWithAllCases } from '../support/cases.js';

const extension = import.meta.filename.endsWith('.ts') ? 'ts' : 'js';
const program = join(import.meta.dirname, `closing-program.${extension}`);

type Call = (client: QuorateClient, endpoint: string) => Promise<unknown>;

const key = bytes('k');
const value = bytes('v');
const calls: Readonly<Record<string, Call>> = {
  get: (client) => client.get({ key }),
  put: (client) => client.put({ key, value }),
  'large put': (client) => client.put({ key, value: Buffer.alloc(2 * 1024 * 1024) }),
  increment: (client) => client.increment({ key, delta: 1 }),
  batch: (client) => client.batch([{ put: { key, value } }]),
  txn: (client) => client.txn({ then: [{ put: { key, value } }] }),
  scan: (client) => client.scan({}).next(),
  topology: (client) => client.topology(),
  status: (client, endpoint) => client.status(endpoint),
  changeCluster: (client) => client.changeCluster({ kind: 'drain', node: 1 }),
  transferLeader: (client) => client.transferLeader({ groupId: 1 }),
};

const isRead = (name: string): boolean => ['get', 'scan', 'topology'].includes(name);

for (const batching of [true, false])
  describe(`closing a client that sends ${batching ? 'batches' : 'single calls'}`, () => {
    it('fails all operations in flight with a clear error, and rejects later ones', () =>
      withNodes({ batching, timeoutMs: 40_000 }, async ({ client, node }) => {
        await client.put({ key, value });
        node.onBatch = () => undefined;
        node.onUnary = () => 'silence';
        const before = node.unary.length;
        const begun = Object.entries(calls).map(([name, call]) => ({
          name,
          error: errorOf(call(client, node.endpoint)),
        }));
        await until('the calls', () => node.unary.length - before >= 6);
        client.close();
        const check = ({ code, message }: KvError, name: string): void => {
          expect([code, message], name).to.deep.equal(['KV_CANCELLED', 'the client was closed']);
        };
        for (const { name, error } of begun) {
          check(await error, name);
          if (isRead(name)) expect((await error).outcome, name).to.equal('notApplied');
        }
        for (const [name, call] of Object.entries(calls)) {
          const error = await errorOf(call(client, node.endpoint));
          check(error, `${name} afterwards`);
          expect(error.outcome, `${name} afterwards`).to.equal('notApplied');
        }
        client.close();
      }));

    it("fails a request that is in retry backoff, and a write that is still waiting to learn its shard's clock", () =>
      withNodes({ batching, timeoutMs: 40_000 }, async ({ client, node }) => {
        node.kill();
        const begun = Object.values(calls).map((call) => errorOf(call(client, node.endpoint)));
        await errorOf(client.get({ key }, { timeoutMs: 200 }));
        client.close();
        for (const error of begun.slice(0, -4)) expect((await error).code).to.equal('KV_CANCELLED');
      }));

    it('ends running scans', () =>
      withNodes({ batching }, async ({ client, node, store }) => {
        for (let n = 0; n < 10; n++) store.values.set(`k${n}`, 'v');
        node.pageLengthMax = 2;
        const scan = client.scan({});
        await scan.next();
        client.close();
        expect((await errorOf(scan.next())).code).to.equal('KV_CANCELLED');
      }));
  });

/**
 * A server that listens but never accepts. Once two connections fill its backlog, the kernel drops
 * further attempts.
 */
const swallower = `
  const server = require('node:net').createServer().listen({ port: 0, host: '127.0.0.1', backlog: 1 }, () => {
    require('node:fs').writeSync(1, String(server.address().port));
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
  });`;

async function withSwallower(run: (endpoint: string) => Promise<void>): Promise<void> {
  const child = spawn(process.execPath, ['-e', swallower], {
    stdio: ['ignore', 'pipe', 'inherit'],
  });
  const [port] = (await once(child.stdout, 'data')) as [Buffer];
  const waiting = Array.from({ length: 4 }, () =>
    connect(Number(port.toString()), '127.0.0.1').on('error', () => undefined),
  );
  try {
    await until('two connections', () => waiting.filter((each) => !each.connecting).length >= 2);
    await run(`127.0.0.1:${port.toString()}`);
  } finally {
    for (const each of waiting) each.destroy();
    child.kill('SIGKILL');
  }
}

describe('a Node.js process that uses the client library', () => {
  /** Returns the program's output, and how long it ran afterwards. */
  const run = async (
    ...args: string[]
  ): Promise<{ readonly code: unknown; readonly out: string; readonly lingeredMs: number }> => {
    const child = spawn(process.execPath, [...process.execArgv, program, ...args], {
      stdio: ['ignore', 'pipe', 'inherit'],
      // Nothing listens on this port, so a client that used the proxy would fail.
      env: { ...process.env, http_proxy: 'http://127.0.0.1:9' },
    });
    let out = '';
    let wroteAt = 0;
    child.stdout.on('data', (piece: Buffer) => {
      out += piece.toString();
      wroteAt = performance.now();
    });
    const timer = setTimeout(() => child.kill('SIGKILL'), 60_000);
    const [code] = (await once(child, 'close')) as unknown[];
    clearTimeout(timer);
    return { code, out, lingeredMs: performance.now() - wroteAt };
  };

  it('exits by itself once the client is closed, whatever was in progress', () =>
    withNodes({}, async ({ node }) => {
      node.onBatch = (call) => {
        // Answers the first two requests; later ones hang.
        if (call.number < 2) call.answer();
      };
      node.onUnary = ({ method }) => (method === 'Get' ? undefined : 'silence');
      const { code, out, lingeredMs } = await run('close', node.endpoint);
      expect([code, out.trim().split(' ')]).to.deep.equal([
        0,
        ['KV_CANCELLED', 'KV_CANCELLED', 'KV_CANCELLED', 'KV_CANCELLED'],
      ]);
      expect(lingeredMs).to.be.below(4000);
    })).timeout(90_000);

  it('exits by itself once the client is closed, even while it connects to an unreachable address', () =>
    withSwallower(async (endpoint) => {
      const { code, out, lingeredMs } = await run('connecting', endpoint);
      expect(code).to.equal(0);
      expect(out).to.contain('the client was closed');
      expect(lingeredMs).to.be.below(10_000);
    })).timeout(90_000);

  // The program exits when the client closes its idle stream, after 5 s.
  itWithAllCases('exits by itself even with an open client, if no request is in flight', () =>
    withNodes({}, async ({ node }) => {
      const { code, out } = await run('idle', node.endpoint);
      expect([code, out.trim()]).to.deep.equal([0, 'idle']);
    }),
  );
});
