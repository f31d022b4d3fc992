import { expect } from 'chai';
import { MiB } from '../../src/runtime/bytes.js';
import { wrapPayload } from '../../src/cli/redis/restore-payload.js';
import { readRdbFile } from '../../src/rdb/file-reader.js';
import { Encoding } from '../../src/rdb/format.js';
import { openPayload } from '../../src/rdb/payload.js';
import { readSmallKey, type SmallKey } from '../../src/rdb/small-keys.js';
import { decodeFile, readSample, sampleServers } from './samples.js';

/** Decodes a small key as a node would, to the format of `decodeFile`. */
async function decodeSmallKey(
  { encoding, value }: SmallKey,
  version: number,
  expiresAtMs: number,
): Promise<readonly unknown[]> {
  if (encoding === Encoding.string) return ['string', expiresAtMs, value.toString('latin1')];
  const opened = await openPayload(wrapPayload(encoding, value, version));
  const elements: string[] = [];
  for await (const element of opened?.elements ?? [])
    elements.push(element.map((part) => part.toString('latin1')).join(' '));
  if (opened?.type !== 'list' && opened?.type !== 'stream') elements.sort();
  return [opened?.type, expiresAtMs, ...elements];
}

describe('the synchronous reader of small keys', () => {
  for (const server of sampleServers)
    it(`agrees with the general reader on a file of ${server}, wherever the chunks end`, async () => {
      const file = readSample(server);
      for (const chunkBytes of [1, 7, MiB]) {
        const small: [name: string, key: SmallKey, expiresAtMs: number][] = [];
        let version = 0;
        const found: Record<string, unknown> = await decodeFile(file, chunkBytes, {
          onVersion: (number) => (version = number),
          onSmallKey: (key, database, expiresAtMs) =>
            small.push([`${database} ${key.key.toString('latin1')}`, key, expiresAtMs]),
        });
        // Only these values have more than 16 KiB once they are decompressed.
        expect(found).to.have.keys('0 list', '0 string:25', '0 string:26');
        for (const [name, key, expiresAtMs] of small)
          found[name] = await decodeSmallKey(key, version, expiresAtMs);
        expect(found).to.deep.equal(await decodeFile(file));
      }
    });

  it('leaves a key to the general reader if it is truncated, or announces more than it can have', () => {
    const record = Buffer.from('\x01k\x02\x01a\xc0\x07', 'latin1');
    expect(readSmallKey(record, Encoding.list, 12)).to.include({ fileBytes: record.length });
    for (let length = 0; length < record.length; length++)
      expect(readSmallKey(record.subarray(0, length), Encoding.list, 12)).to.equal(undefined);
    const endless = Buffer.from(`\x01k\x81${'\xff'.repeat(8)}\0\0`, 'latin1');
    expect(readSmallKey(endless, Encoding.set, 12)).to.equal(undefined);
  });

  it('keeps the encodings that Quorate 0.4 cannot restore away from RESTORE', async () => {
    const file = `REDIS0012\x03\x01z\x01\x01a\x011\x16\x01h\x01\x00\x01a\x011\xff${'\0'.repeat(8)}`;
    const hooks = { onSmallKey: () => expect.fail('a key was left undecoded') };
    const names: string[] = [];
    for await (const { key } of readRdbFile([Buffer.from(file, 'latin1')].values(), hooks))
      names.push(String(key));
    expect(names).to.deep.equal(['z', 'h']);
  });
});
