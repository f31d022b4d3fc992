/** Counts the bytes that a distant client may send without waiting for a round trip. */
import type { ClientHttp2Session } from 'node:http2';
import { expect } from 'chai';
import { ServerStream } from '../../../src/api/http2/server-stream.js';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { rpc } from '../../../src/wire/rpc.js';
import { connectTo, framed, openPort, RawCall, waitUntil, type TestPort } from '../client-port.js';

/** This is an unknown field of 100 KiB, which is valid in every message. */
const field = Buffer.concat([Buffer.of(0xfa, 0x7f, 0x80, 0xa0, 6), Buffer.alloc(100 * KiB)]);

describe('the flow-control windows of bulk requests', () => {
  const original = Object.getOwnPropertyDescriptors(ServerStream.prototype).widenWindow;
  let port: TestPort;
  let session: ClientHttp2Session;
  /** The receive windows of the streams that were widened, in whole MiB. Node's client does not reveal them. */
  let windows: number[];
  let batches: number;

  beforeEach(async () => {
    [windows, batches] = [[], 0];
    ServerStream.prototype.widenWindow = function (bytes) {
      original.value?.call(this, bytes);
      windows.push(Math.round(this.receiveWindow / MiB));
    };
    port = await openPort({
      kind: 'lean',
      limits: { unfinishedBytesMax: 32 * MiB, stepBytesMax: 0 },
      unaryMethods: new Map([[rpc.put.path, (_, __, done) => done(undefined, Buffer.alloc(0))]]),
      streamMethods: {
        pipeline: async (requests) => {
          for await (const _ of requests) batches++;
        },
      },
    });
    session = connectTo(port.port);
  });
  afterEach(async () => {
    Object.defineProperty(ServerStream.prototype, 'widenWindow', original);
    session.destroy();
    await port.close();
  });

  async function openPipeline(message: Buffer): Promise<RawCall> {
    const expected = batches + 2;
    const call = new RawCall(session, rpc.pipeline.path, undefined);
    call.stream.write(Buffer.concat([framed(message), framed(message)]));
    await waitUntil('the batches have arrived', () => batches === expected);
    return call;
  }

  it('lets the rest of a large unary request follow at once', async () => {
    for (const fields of [1, 20]) {
      const call = new RawCall(
        session,
        rpc.put.path,
        framed(Buffer.alloc(fields * field.length, field)),
      );
      await waitUntil('the call has succeeded', () => call.status === '0');
    }
    expect(windows).to.eql([16]);
  });

  it('widens the windows of Pipelines with large batches, within a quarter of the request budget', async () => {
    await openPipeline(Buffer.alloc(0));
    expect(windows).to.eql([]);
    const first = await openPipeline(field);
    await openPipeline(field);
    await openPipeline(field);
    expect(windows).to.eql([5, 5]);
    first.stream.end();
    await waitUntil('the first stream has ended', () => first.status !== undefined);
    await openPipeline(field);
    expect(windows).to.eql([5, 5, 5]);
  });
});
