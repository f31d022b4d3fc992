/** Tests that malformed records of collections and backups are rejected, and never read as shorter ones. */
import { expect } from 'chai';
import { ByteWriter } from '../../../src/runtime/bytes.js';
import { RecordCursor } from '../../../src/shard/export/backup-records.js';
import { encodeRecord, type MigrationRecord } from '../../../src/shard/migration/migration-step.js';
import { encodeHead, decodeHead } from '../../../src/shard/values/stream/stream-codec.js';
import { PackedReader } from '../../../src/shard/values/packed.js';
import { StreamValue } from '../../../src/shard/values/stream/stream-value.js';
import { KeyKind } from '../../../storage/index.js';
import { bytes } from '../support/command-texts.js';

function expectEveryCutToFail(whole: Uint8Array, decode: (cut: Uint8Array) => unknown): void {
  decode(whole);
  for (let length = 1; length < whole.length; length++)
    expect(() => decode(whole.subarray(0, length)), `cut at ${length}`).to.throw(RangeError);
}

describe('a record of a backup', () => {
  function encode(more: Partial<MigrationRecord> = {}): Uint8Array {
    const writer = new ByteWriter();
    const record = { kind: KeyKind.value, key: bytes('key'), change: 1, stored: bytes('value') };
    encodeRecord(writer, { ...record, ...more });
    return writer.finish();
  }
  const advance = (block: Uint8Array): boolean => new RecordCursor(block).advance();

  it('is rejected if it is truncated at any byte', () => {
    expectEveryCutToFail(encode(), advance);
    expectEveryCutToFail(encode({ stored: undefined }), advance);
  });

  it('is rejected if it is of a kind that backups omit', () => {
    expect(() => advance(encode({ kind: KeyKind.session }))).to.throw(RangeError, 'of kind 2');
  });

  it('has no checksum if it is a tombstone', () => {
    const cursor = new RecordCursor(encode({ stored: undefined }));
    cursor.advance();
    expect(() => cursor.computeChecksum()).to.throw(RangeError, 'only an increment');
  });
});

describe('a packed collection', () => {
  /** Packs elements of less than 128 bytes, whose length takes one byte. */
  const pack = (...elements: readonly Uint8Array[]): Uint8Array =>
    Buffer.concat(elements.flatMap((element) => [Buffer.of(element.length), element]));
  const head = encodeHead(new StreamValue().head);

  it('is rejected if an element is truncated', () => {
    expectEveryCutToFail(pack(bytes('element')), (cut) => new PackedReader(cut).readElement());
  });

  it('is rejected if the head of a stream is truncated', () => {
    expectEveryCutToFail(head, (cut) => decodeHead(Buffer.from(cut)));
  });

  it('is rejected if the records of a stream are repeated or out of order', () => {
    const decode = (keys: string): StreamValue =>
      StreamValue.decode(pack(head, ...keys.split('').flatMap((key) => [bytes(key), bytes('v')])));
    decode('ab');
    for (const keys of ['aa', 'ba']) expect(() => decode(keys)).to.throw('out of order');
  });
});
