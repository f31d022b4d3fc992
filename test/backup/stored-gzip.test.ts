import { expect } from 'chai';
import { gunzipSync, gzipSync } from 'node:zlib';
import type { Pack } from '../../src/backup/format/manifest.js';
import { decompressBlocks, defaultPackSizes, PackWriter } from '../../src/backup/format/packs.js';
import { decodeStoredGzip, encodeStoredGzip } from '../../src/backup/format/stored-gzip.js';

describe('gzip streams without compression', () => {
  it('writes streams that zlib reads too', () => {
    for (const length of [0, 1, 300, 65_535]) {
      const content = Buffer.alloc(length, 'content');
      const stream = encodeStoredGzip(content);
      expect(gunzipSync(stream).equals(content)).to.equal(true);
      expect(decodeStoredGzip(stream)?.equals(content)).to.equal(true);
    }
    expect(() => encodeStoredGzip(Buffer.alloc(65_536))).to.throw(RangeError);
  });

  it('decodes no stream that is compressed, truncated or damaged', () => {
    const content = Buffer.alloc(40, 'content');
    expect(decodeStoredGzip(gzipSync(content))).to.equal(undefined);
    const stream = encodeStoredGzip(content);
    for (const [at, byte] of stream.entries()) {
      expect(decodeStoredGzip(stream.subarray(0, at))).to.equal(undefined);
      const damaged = Buffer.from(stream).fill(byte ^ 1, at, at + 1);
      expect(decodeStoredGzip(damaged), `byte ${at}`).to.equal(undefined);
    }
  });

  it('leaves only the small blocks of a pack uncompressed, and reads both kinds back', async () => {
    let file = Buffer.of();
    const write = (_path: string, bytes: Uint8Array): Promise<void> => {
      file = Buffer.from(bytes);
      return Promise.resolve();
    };
    const packs: Pack[] = [];
    const writer = new PackWriter({ write }, packs, { ...defaultPackSizes, storedBytesMax: 1000 });
    const [small, large] = [Buffer.alloc(1000, 's'), Buffer.alloc(1001, 'l')];
    const [, from, smallBytes] = await writer.writeBlock(small);
    const [, , largeBytes] = await writer.writeBlock(large);
    await writer.flushPack();
    expect(smallBytes).to.be.above(1000);
    expect(largeBytes).to.be.below(100);
    const blocks: Buffer[] = [];
    for await (const block of decompressBlocks(file.subarray(from), '')) blocks.push(block);
    expect(blocks).to.deep.equal([small, large]);
  });
});
