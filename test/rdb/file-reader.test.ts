import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { MiB } from '../../src/runtime/bytes.js';
import { readRdbFile } from '../../src/rdb/file-reader.js';
import { KeyRejected } from '../../src/rdb/format.js';
import { encodeListpack } from '../../src/rdb/packed-lists.js';
import { openPayload } from '../../src/rdb/payload.js';
import { encodeInteger, encodeString, encodeTime } from '../../src/rdb/scalar-writer.js';
import { cases, chooseSize } from '../support/cases.js';
import {
  appendChecksum,
  decodeFile,
  hasFieldExpiry,
  integers,
  laterMs,
  long,
  readSample,
  sampleServers,
  strings,
} from './samples.js';

const buildFile = (records: string, header = 'REDIS0012'): Buffer =>
  appendChecksum(header, records, '\xff');

const commonKeys = {
  '3 elsewhere': ['string', 0, '1'],
  ...Object.fromEntries(
    [...integers, ...strings].map((value, n) => [`0 string:${n}`, ['string', 0, value]]),
  ),
  '0 \xfe{': ['string', laterMs, 'ends'],
  '0 list': ['list', 0, ...integers, ...strings],
  '0 set:16': ['set', 0, '-2', '1'],
  '0 set:32': ['set', 0, '-70000', '1'],
  '0 set:64': ['set', 0, ...integers.toSorted()],
  '0 set:small': ['set', 0, '1', 'a'],
  '0 set:plain': ['set', 0, 'a', long],
  '0 hash:small': ['hash', 0, '2 b', 'a 1'],
  '0 hash:plain': ['hash', 0, `a ${long}`],
  '0 zset:small': ['zset', 0, '4 3', 'a 0.1', 'b -inf'],
  '0 zset:plain': ['zset', 0, 'a 1e+300', `${long} inf`],
};
const expiringHashes = {
  '0 expiring:5': ['hash', 0, `a small ${laterMs}`, 'b 2', `c 3 ${laterMs + 7}`],
  '0 expiring:100': ['hash', 0, `a ${long} ${laterMs}`, 'b 2', `c 3 ${laterMs + 7}`],
};

describe('the reader of RDB files', () => {
  for (const server of sampleServers)
    it(`reads every encoding that ${server} saves, wherever the chunks end`, async () => {
      for (const chunkBytes of [1, 7, MiB]) {
        const { '0 stream': stream = [], ...others } = await decodeFile(
          readSample(server),
          chunkBytes,
        );
        expect(others).to.deep.equal({
          ...commonKeys,
          ...(hasFieldExpiry(server) && expiringHashes),
        });
        expect(stream.slice(2).map((row) => String(row).replace(/( \d{13})+$/, ''))).to.deep.equal([
          'ENTRY 1-5 f 1 g x',
          'ENTRY 2-0 f 2 g y',
          'ENTRY 18446744073709551615-1 other fields',
          'GROUP workers 3-0 -1',
          'CONSUMER workers ann',
          'CONSUMER workers bob',
          'PENDING workers 1-5 bob 7 1000',
          'PENDING workers 2-0 ann 1 2000',
          'PENDING workers 3-0 bob 7 1000',
          `HEAD 18446744073709551615-1 ${server === 'redis-6' ? '3 0-0' : '4 3-0'}`,
        ]);
      }
    });

  it('reads the encodings of old servers and of release candidates', async () => {
    const wrap = (bytes: string): string =>
      encodeString(Buffer.from(bytes, 'latin1')).toString('latin1');
    const ziplist = '\x10\0\0\0\x0d\0\0\0\x02\0\x00\x01a\x03\xf8\xff';
    const zipmap = `\x02\x01a\x01\x02x..\x01b\xfe\x2c\x01\0\0\x00${'y'.repeat(300)}\xff`;
    const triples = encodeListpack([Buffer.from('a'), 1, laterMs, Buffer.from('b'), 2, 0]);
    const records = [
      '\x03\x04zset\x03\x01a\x032.5\x01b\xfe\x01c\xff',
      `\x09\x06zipmap${wrap(zipmap)}`,
      `\x0a\x04list${wrap(ziplist)}`,
      `\x16\x04hash\x02${encodeInteger(laterMs).toString('latin1')}\x01a\x011\x00\x01b\x012`,
      `\x17\x06packed${wrap(triples.toString('latin1'))}`,
    ];
    expect(await decodeFile(buildFile(records.join('')), 3)).to.deep.equal({
      '0 zset': ['zset', 0, 'a 2.5', 'b inf', 'c -inf'],
      '0 zipmap': ['hash', 0, 'a x', `b ${'y'.repeat(300)}`],
      '0 list': ['list', 0, 'a', '7'],
      '0 hash': ['hash', 0, `a 1 ${laterMs}`, 'b 2'],
      '0 packed': ['hash', 0, `a 1 ${laterMs}`, 'b 2'],
    });
  });

  it('skips the records of Redis Enterprise and the attributes of keys, and reports what is lost', async () => {
    const attributes = '\xf3\x01meta\x02\x05\x05\x02xy\x00\xf1';
    const records = [
      '\xf6\x01n\x03LUA\x01\x01d\x04code',
      '\x6b\x40\x43\x00\x01a\x011',
      `\xfc${encodeTime(laterMs).toString('latin1')}${attributes}\x00\x01b\x012`,
    ];
    const omissions: string[] = [];
    const onOmission = (what: string): void => void omissions.push(what);
    expect(
      await decodeFile(buildFile(records.join(''), 'REDIS0017'), 3, { onOmission }),
    ).to.deep.equal({ '0 a': ['string', 0, '1'], '0 b': ['string', laterMs, '2'] });
    expect(omissions).to.deep.equal([
      'Redis functions',
      'the metadata that modules have attached to keys',
    ]);
    const value = await openPayload(appendChecksum(attributes, '\x00\x012\x11\x00'));
    expect(String((await value?.elements.next())?.value)).to.equal('2');
  });

  it('names a truncation, wherever the file ends', async function () {
    this.timeout(60_000);
    const file = readSample('redis-8');
    for (let length = file.length - 1; length > 0; length -= Math.ceil(file.length / cases(1000)))
      await rejects(decodeFile(file.subarray(0, length)), /truncated/);
  });

  it('names the cause of each other kind of bad input', async () => {
    const good = buildFile('\x00\x01k\x01v');
    const gigabytes = '\x81\x00\x00\x00\x09\x00\x00\x00\x00';
    for (const [file, cause] of [
      [Buffer.alloc(0), /the file is empty/],
      [Buffer.from('*2\r\n$6\r\nSELECT'), /not an RDB file/],
      [buildFile('', 'REDIS0042'), /version 42 is newer/],
      [buildFile('', 'VALKEY099'), /version 99 is newer/],
      [Buffer.from(good).fill('w', 13, 14), /checksum is wrong/],
      [Buffer.concat([good, Buffer.from('*1\r\n')]), /AOF/],
      [buildFile(`\x00\x01k${gigabytes}`), /announces a string of 38654705664 bytes/],
      [buildFile(`\x00\x01k\xc3\x01${gigabytes}x`), /announces a string of 38654705664 bytes/],
      [buildFile('\x00\x01k\xc3\x01\x80\x01\x00\x00\x00x'), /compressed string is damaged/],
      [buildFile('\x00\x01k\x80\x20\x00\x00\x00'), /truncated.* 5368709\d\d more bytes/],
      [buildFile(`\x01\x01k${gigabytes}`), /length field is damaged/],
      [buildFile('\x63\x01k'), /record type 99 .* in the key 'k'/],
      [buildFile('\x03\x01k\x01\x01a\xfd'), /a score is not a number/],
      [buildFile('\x09\x01k\x04\x01\x01a\xff'), /a zipmap is damaged/],
      [buildFile('\x06\x01k'), /only its module can read/],
      [buildFile('\x79\x01'), /slot numbers of Redis Enterprise/],
      [buildFile('\xf3', 'VALKEY080'), /was receiving slots/],
      [buildFile('\x18\x01k', 'VALKEY080'), /record type 24 of RDB version 80/],
    ] as const)
      await rejects(decodeFile(file), cause);
    expect(await decodeFile(Buffer.from(good).fill(0, good.length - 8))).to.have.key('0 k');
  });

  it('skips a string that is too large without holding it, and reads on', async () => {
    function* listChunks(): Generator<Buffer> {
      yield Buffer.from('REDIS0012\x00\x01a\x80\x04\x10\x00\x00', 'latin1');
      for (let count = 0, zeros = Buffer.alloc(MiB); count < 65; count++) yield zeros;
      yield Buffer.from(`\x00\x01b\x01v\xff${'\0'.repeat(8)}`, 'latin1');
    }
    const found: string[] = [];
    for await (const { value } of readRdbFile(listChunks())) {
      if (value instanceof KeyRejected) throw value;
      const first = value.elements[Symbol.asyncIterator]().next();
      found.push(await first.then((next) => String(next.value), String));
    }
    expect(found).to.deep.equal([`Refused: it has a string of ${65 * MiB} bytes`, 'v']);
  }).timeout(60_000);

  it('survives random damage within 48 MiB of heap and 256 MiB of memory', async () => {
    const program = join(import.meta.dirname, 'fuzzer.js');
    const [seed, count] = [
      process.env['PROPERTY_SEED'] ?? '1',
      cases(chooseSize({ small: 3000, full: 10_000 })),
    ];
    const args = ['--max-old-space-size=48', program, seed, String(count)];
    const { stdout } = await promisify(execFile)(process.execPath, args);
    const { rejected, peakMiB } = JSON.parse(stdout) as { rejected: number; peakMiB: number };
    expect(rejected).to.be.within(count / 4, count - 1);
    expect(peakMiB).to.be.below(256);
  }).timeout(300_000);
});
