import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { closeSync, fstatSync, openSync, rmSync } from 'node:fs';
import { connect, createServer, type AddressInfo, type Server, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { setImmediate as nextTick } from 'node:timers/promises';
import { expect } from 'chai';
import { KiB } from '../../src/bytes.js';
import { enableDirectWrites, findDescriptor } from '../../src/wire/direct-writes.js';

describe('a socket with direct writes', () => {
  let server: Server;
  let writer: Socket;
  let reader: Socket;
  /** The number of writes that went through the writer's stream. */
  let streamWrites: number;

  beforeEach(async () => {
    server = createServer().listen(0, '127.0.0.1');
    await once(server, 'listening');
    reader = connect((server.address() as AddressInfo).port, '127.0.0.1').pause();
    const accepted = once(server, 'connection') as Promise<[Socket]>;
    const [[socket]] = await Promise.all([accepted, once(reader, 'connect')]);
    writer = socket;
    enableDirectWrites(writer);
    streamWrites = 0;
    const write = writer._write.bind(writer);
    writer._write = (...args): void => {
      streamWrites++;
      write(...args);
    };
  });

  afterEach(async () => {
    writer.destroy();
    reader.destroy();
    await once(server.close(), 'close');
  });

  /** Writes chunks until the kernel's buffers are full, and returns them. */
  function fillKernelBuffers(chunkBytes: number): Buffer[] {
    const chunks: Buffer[] = [];
    while (writer.writableLength === 0) {
      const chunk = randomBytes(chunkBytes);
      chunks.push(chunk);
      writer.write(chunk);
    }
    return chunks;
  }

  it('also works on the side that has connected', async () => {
    enableDirectWrites(reader);
    reader._write = (): void => expect.fail('the write went through the stream');
    reader.write(Buffer.from('abc'));
    const [received] = (await once(writer, 'data')) as [Buffer];
    expect([received.toString(), reader.bytesWritten]).to.deep.equal(['abc', 3]);
  });

  it('bypasses the stream, counts the bytes, and calls back asynchronously', async () => {
    const errors: unknown[] = [];
    expect(writer.write(Buffer.from('abc'), (error) => errors.push(error))).to.equal(true);
    expect([errors, streamWrites, writer.bytesWritten]).to.deep.equal([[], 0, 3]);
    await nextTick();
    expect(errors).to.deep.equal([null]);
    writer.write('6465', 'hex');
    writer.end('f');
    expect(String(await buffer(reader))).to.equal('abcdef');
    expect(writer.bytesWritten).to.equal(6);
  });

  it('queues the rest of a write that the kernel accepts only in part', async () => {
    const chunks = fillKernelBuffers(15 * KiB + 1);
    writer.end();
    const sent = Buffer.concat(chunks);
    expect(writer.bytesWritten).to.equal(sent.length);
    expect((await buffer(reader)).equals(sent)).to.equal(true);
  });

  it('does not overtake queued data when the kernel has room again', async () => {
    const chunks = fillKernelBuffers(10 * KiB);
    const received = buffer(reader);
    // As the client reads, the kernel has room again while the stream still holds data.
    for (let n = 0; n < 2000; n++) {
      const chunk = randomBytes(1 + (n % 7) * KiB);
      chunks.push(chunk);
      writer.write(chunk);
      if (n % 100 === 99) await nextTick();
    }
    writer.end();
    expect((await received).equals(Buffer.concat(chunks))).to.equal(true);
  });

  it('signals backpressure to the writer of small chunks', async () => {
    fillKernelBuffers(KiB);
    expect(writer.write(Buffer.alloc(writer.writableHighWaterMark - 1))).to.equal(false);
    reader.resume();
    await once(writer, 'drain');
  });

  it('holds writes while it is corked', async () => {
    writer.cork();
    writer.write(Buffer.from('ab'));
    expect(writer.writableLength).to.equal(2);
    writer.end();
    expect(String(await buffer(reader))).to.equal('ab');
  });

  it('uses the stream while an idle timeout is set, so that writes restart the timer', () => {
    writer.setTimeout(60_000).write(Buffer.from('a'));
    writer.setTimeout(0).write(Buffer.from('b'));
    expect(streamWrites).to.equal(1);
  });

  it('reports a write to a connection that the other end has reset', async () => {
    reader.resetAndDestroy();
    const failed = new Promise((resolve) => writer.write(Buffer.from('a'), resolve));
    const [error] = (await once(writer, 'error')) as [NodeJS.ErrnoException];
    expect(error.code).to.be.oneOf(['EPIPE', 'ECONNRESET']);
    expect(await failed).to.be.an('error');
  });

  it('rejects a write after its end', async () => {
    writer.end().write(Buffer.from('late'));
    expect(await once(writer, 'error')).to.have.nested.property(
      '0.code',
      'ERR_STREAM_WRITE_AFTER_END',
    );
    expect(await buffer(reader)).to.have.length(0);
  });

  it('does not write to a file that has taken over its descriptor', async () => {
    const descriptor = findDescriptor(writer);
    const path = join(tmpdir(), `quorate-descriptor-${randomBytes(8).toString('hex')}`);
    writer.destroy();
    expect(findDescriptor(writer)).to.equal(-1);
    // A new file gets the lowest free descriptor, so open files until one has the socket's.
    const files = [openSync(path, 'w')];
    while (Math.max(...files) < descriptor) files.push(openSync(path, 'w'));
    try {
      expect(files).to.include(descriptor);
      const error = await new Promise((resolve) => writer.write(Buffer.from('a'), resolve));
      expect(error).to.be.an('error');
      expect(fstatSync(descriptor).size).to.equal(0);
    } finally {
      for (const file of files) closeSync(file);
      rmSync(path);
    }
  });
});
