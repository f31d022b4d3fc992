import { once } from 'node:events';
import { createServer, type Http2Server, type ServerHttp2Stream } from 'node:http2';
import type { AddressInfo } from 'node:net';
import { expect } from 'chai';
import { buildKey, deriveValue, enumerateKeys } from '../../scripts/bench/load/key-space.js';
import type { LoadStats } from '../../scripts/bench/load/load-stats.js';
import { frameMessage, runUnaryLoad } from '../../scripts/bench/load/unary-load.js';

const keyCount = 500;
const path = '/test.KV/Call';
const grpcPrefixBytes = 5;

/** Returns the reply to a request that consists of a key and a value, or undefined to fail the call. */
type AnswerRequest = (key: string, value: Buffer) => Buffer | undefined;

describe("the benchmark's unary load generator", () => {
  let server: Http2Server;

  afterEach(async () => {
    server.close();
    await once(server, 'close');
  });

  function serveCall(stream: ServerHttp2Stream, answer: AnswerRequest): void {
    const chunks: Buffer[] = [];
    // The generator drops its connections when it finds a wrong value.
    stream.on('error', () => undefined);
    stream.on('data', (chunk: Buffer) => chunks.push(chunk));
    stream.on('end', () => {
      if (stream.destroyed) return;
      const request = Buffer.concat(chunks).subarray(grpcPrefixBytes);
      const keyEnd = buildKey(0).length;
      const reply = answer(request.toString('latin1', 0, keyEnd), request.subarray(keyEnd));
      if (reply === undefined) {
        stream.respond({ 'grpc-status': '14' }, { endStream: true });
        return;
      }
      stream.respond({}, { waitForTrailers: true });
      stream.on('wantTrailers', () => {
        stream.sendTrailers({ 'grpc-status': '0' });
      });
      stream.end(frameMessage(reply));
    });
  }

  async function runLoad(operation: 'put' | 'get', answer: AnswerRequest): Promise<LoadStats> {
    server = createServer().on('stream', (stream, headers) => {
      serveCall(stream, headers[':path'] === path ? answer : () => undefined);
    });
    await once(server.listen(0, '127.0.0.1'), 'listening');
    return runUnaryLoad({
      addresses: [`127.0.0.1:${(server.address() as AddressInfo).port}`],
      operation,
      path,
      encodeRequest: (key, value) => Buffer.concat(operation === 'put' ? [key, value] : [key]),
      connections: 2,
      streams: 8,
      nextKey: enumerateKeys(keyCount),
    });
  }

  const buildExpectedData = (): Map<string, Buffer> =>
    new Map(Array.from({ length: keyCount }, (_, n) => [buildKey(n).toString(), deriveValue(n)]));

  it('puts each key with its own value', async () => {
    const stored = new Map<string, Buffer>();
    const stats = await runLoad('put', (key, value) => {
      stored.set(key, value);
      return Buffer.of();
    });
    expect(stats).to.include({ operations: keyCount, failures: 0 });
    expect(stored.size).to.equal(keyCount);
    for (const [key, value] of buildExpectedData())
      expect(stored.get(key)?.equals(value), key).to.equal(true);
  });

  it('counts a call that ends with an error as a failure, not as an operation', async () => {
    const data = buildExpectedData();
    data.delete(buildKey(7).toString());
    const stats = await runLoad('get', (key) => data.get(key));
    expect(stats).to.include({ operations: keyCount - 1, failures: 1 });
  });

  it('rejects if a get returns the value of another key', async () => {
    const data = buildExpectedData().set(buildKey(7).toString(), deriveValue(8));
    const outcome = await runLoad('get', (key) => data.get(key)).catch(String);
    expect(outcome).to.equal(`Error: a get of ${buildKey(7).toString()} lacks its value`);
  });
});
