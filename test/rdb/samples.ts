/**
 * Data in every encoding of Redis. `files/` has the snapshots that real servers have saved of it, and
 * `REWRITE=1` with processes/redis/import/rdb-files.test saves them again.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../../scripts/project-root.js';
import { Crc64 } from '../../src/rdb/crc64.js';
import { readRdbFile, type FileHooks } from '../../src/rdb/file-reader.js';
import { KeyRejected } from '../../src/rdb/format.js';

export const sampleServers = ['redis-6', 'redis-7', 'redis-8', 'valkey-9'] as const;
export type SampleServer = (typeof sampleServers)[number];

export const hasFieldExpiry = (server: SampleServer): boolean => /[89]$/.test(server);
export const locateSample = (server: SampleServer): string =>
  join(projectRoot, `test/rdb/files/${server}.rdb`);
export const readSample = (server: SampleServer): Buffer => readFileSync(locateSample(server));

/** These integers and strings have every width that a ziplist, listpack or intset distinguishes. */
export const integers: readonly string[] = [0n, 3n, 4n, 7n, 12n, 15n, 23n, 31n, 63n].flatMap(
  (bits) => [2n ** bits - 1n, -(2n ** bits)].map(String),
);
export const strings: readonly string[] = [
  '\xff\x00\r\n',
  '007',
  ...[0, 63, 64, 300, 4096, 16_378, 20_000].map((length) => 'x'.repeat(length)),
];
export const long = 'y'.repeat(100);
export const laterMs = 9_000_000_000_000;

export function listSampleCommands(server: SampleServer): readonly string[] {
  const expiringHashes = ['small', long].flatMap((value) => [
    `HSET expiring:${value.length} a ${value} b 2 c 3`,
    `HPEXPIREAT expiring:${value.length} ${laterMs} FIELDS 1 a`,
    `HPEXPIREAT expiring:${value.length} ${laterMs + 7} FIELDS 1 c`,
  ]);
  return [
    'SELECT 3',
    'SET elsewhere 1',
    'SELECT 0',
    ...[...integers, ...strings].map((value, n) => `SET string:${n} ${value}`),
    `SET \xfe{ ends PXAT ${laterMs}`,
    `RPUSH list ${[...integers, ...strings].join(' ')}`,
    'SADD set:16 1 -2',
    'SADD set:32 1 -70000',
    `SADD set:64 ${integers.join(' ')}`,
    'SADD set:small a 1',
    `SADD set:plain a ${long}`,
    'HSET hash:small a 1 2 b',
    `HSET hash:plain a ${long}`,
    'ZADD zset:small 0.1 a -inf b 3 4',
    `ZADD zset:plain 1e300 a inf ${long}`,
    'XADD stream 1-5 f 1 g x',
    'XADD stream 2-0 f 2 g y',
    'XADD stream 3-0 f 3 g z',
    'XADD stream 18446744073709551615-1 other fields',
    'XGROUP CREATE stream workers 3-0',
    'XCLAIM stream workers bob 0 1-5 3-0 TIME 1000 RETRYCOUNT 7 FORCE',
    'XCLAIM stream workers ann 0 2-0 TIME 2000 RETRYCOUNT 1 FORCE',
    'XDEL stream 3-0',
    ...(hasFieldExpiry(server) ? expiringHashes : []),
  ];
}

/** Maps `DATABASE KEY` to the type, the expiry and the elements, whose parts are joined with spaces. */
export async function decodeFile(
  bytes: Buffer,
  chunkBytes = 4096,
  hooks: FileHooks = {},
): Promise<Record<string, readonly (string | number)[]>> {
  function* cutIntoChunks(): Generator<Buffer> {
    for (let at = 0; at < bytes.length; at += chunkBytes) yield bytes.subarray(at, at + chunkBytes);
  }
  const found: Record<string, readonly (string | number)[]> = {};
  for await (const { database, key, expiresAtMs, value } of readRdbFile(cutIntoChunks(), hooks)) {
    const [name, elements] = [`${database} ${key.toString('latin1')}`, [] as string[]];
    if (value instanceof KeyRejected) found[name] = [value.message];
    else {
      for await (const element of value.elements)
        elements.push(element.map((part) => part.toString('latin1')).join(' '));
      if (value.type !== 'list' && value.type !== 'stream') elements.sort();
      found[name] = [value.type, expiresAtMs, ...elements];
    }
  }
  return found;
}

export function appendChecksum(...parts: readonly (Buffer | string)[]): Buffer {
  const bytes = Buffer.concat(
    parts.map((part) => (Buffer.isBuffer(part) ? part : Buffer.from(part, 'latin1'))),
  );
  const checksum = new Crc64();
  checksum.update(bytes);
  return Buffer.concat([bytes, checksum.digest()]);
}
