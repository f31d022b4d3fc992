/** Checks the invariants that must hold for any bytes that a client sends after its preface. */
import assert from 'node:assert/strict';
import { FrameReader } from '../../../../src/api/http2/frame-reader.js';
import {
  ConnectionError,
  ErrorCode,
  FrameType,
  preface,
} from '../../../../src/api/http2/frames.js';
import { HpackDecoder } from '../../../../src/api/http2/hpack-decoder.js';
import type { Field } from '../hpack-writer.js';
import type { Frame } from '../raw-peer.js';
import { checkConnection } from './check-connection.js';
import { BadBlock, framesIn, HpackModel, sizeOf } from './models.js';

const chunkSizes = [5, 9, 14, 33, 100, 400, 10_000];
/**
 * The HPACK limits are small, so that short inputs evict table entries and exceed the header list
 * size.
 */
const hpackLimits = { tableBytesMax: 256, listBytesMax: 1000 };

/**
 * Rejects if a parser or the connection misbehaves. The length of the input selects the chunk size.
 */
export async function checkInput(input: Buffer): Promise<void> {
  const bytes = Buffer.concat([preface, input]);
  const size = chunkSizes[input.length % chunkSizes.length] ?? 1;
  const chunks: Buffer[] = [];
  for (let at = 0; at < bytes.length; at += size) chunks.push(bytes.subarray(at, at + size));
  const { frames, isTooLarge } = framesIn(input);
  const read: Frame[] = [];
  const reader = new FrameReader(({ type, flags, streamId }, payload) => {
    read.push({ type, flags, streamId, payload });
  });
  const code = codeOf(() => {
    for (const chunk of chunks) reader.push(chunk);
  });
  assert.equal(code, isTooLarge ? ErrorCode.FRAME_SIZE_ERROR : undefined);
  assert.deepEqual(read, frames);
  checkBlocks(frames.filter(({ type }) => type === FrameType.HEADERS));
  await checkConnection(chunks, frames);
}

function checkBlocks(frames: readonly Frame[]): void {
  const decoder = new HpackDecoder(hpackLimits);
  const model = new HpackModel(hpackLimits.tableBytesMax);
  for (const { payload } of frames) {
    let expected: Field[];
    try {
      expected = model.decode(payload);
    } catch (error) {
      if (!(error instanceof BadBlock)) throw error;
      assert.equal(
        codeOf(() => decoder.decode(payload)),
        ErrorCode.COMPRESSION_ERROR,
      );
      return;
    }
    const fields = decoder.decode(payload)?.map(({ name, value }) => [name, value]);
    assert.deepEqual(fields, sizeOf(expected) > hpackLimits.listBytesMax ? undefined : expected);
    assert.equal(decoder.tableBytes, sizeOf(model.table));
  }
}

function codeOf(read: () => unknown): number | undefined {
  try {
    read();
    return undefined;
  } catch (error) {
    if (error instanceof ConnectionError) return error.code;
    throw error;
  }
}
