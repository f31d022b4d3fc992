/**
 * The constants and types of RDB, the format of Redis' snapshot files and DUMP payloads.
 *
 *   file     "REDIS0012"  record...  0xff  CRC-64
 *   record   opcode operands  |  encoding key value
 *   payload  encoding value  version  CRC-64
 *
 * A new version adds encodings and opcodes, and never changes the existing ones. Valkey shares the
 * format up to version 11, and numbers its later versions from 80.
 */

export type ValueType = 'string' | 'list' | 'hash' | 'set' | 'zset' | 'stream';

/**
 * One element of a value, such as a list item or a hash field. Numbers are decimal text, and times are Unix milliseconds.
 *
 *   string, list, set   [bytes]
 *   hash                [field, value], or [field, value, expiry]
 *   zset                [member, score]
 *   stream              the arguments of one XRESTORE command after its key, such as [ENTRY, 1-0, field, value]
 */
export type Element = readonly Buffer[];

/** The byte before a key, which tells the type of its value and how the value is encoded. */
export const Encoding = {
  string: 0,
  list: 1,
  set: 2,
  zsetTextScores: 3,
  hash: 4,
  zset: 5,
  untaggedModule: 6,
  module: 7,
  hashZipmap: 9,
  listZiplist: 10,
  intset: 11,
  zsetZiplist: 12,
  hashZiplist: 13,
  listZiplists: 14,
  stream1: 15,
  hashListpack: 16,
  zsetListpack: 17,
  listListpacks: 18,
  stream2: 19,
  setListpack: 20,
  stream3: 21,
  valkeyExpiringHash: 22,
  /** The release candidates of Redis 7.4 wrote the two encodings that are named `early`. */
  earlyExpiringHash: 22,
  earlyExpiringHashListpack: 23,
  expiringHash: 24,
  expiringHashListpack: 25,
  stream4: 26,
  stream5: 27,
  array: 28,
} as const;

/** The first byte of a record that is not a key. */
export const Opcode = {
  /** Redis Enterprise's RAM_LRU, which is followed by one integer. */
  enterpriseIdleTime: 107,
  /** Redis Enterprise's SLOT_NUM. Quorate does not know what follows it. */
  enterpriseSlot: 121,
  /** Redis' KEY_NOEVICT, which protects the next key from eviction. It has no content. */
  noEviction: 241,
  /** Redis' KEY_META, with the data that modules have attached to the next key. */
  keyMetadata: 243,
  /** Valkey uses the same number for a slot migration that is in progress. */
  valkeySlotImport: 243,
  slotSizes: 244,
  functionLibrary: 245,
  /** The release candidates of Redis 7.0 wrote this opcode. */
  earlyFunctionLibrary: 246,
  moduleData: 247,
  idleTime: 248,
  accessFrequency: 249,
  property: 250,
  databaseSize: 251,
  expiryMs: 252,
  expirySeconds: 253,
  selectDatabase: 254,
  end: 255,
} as const;

/** The flags of an entry in a stream's listpack. */
export const EntryFlag = { deleted: 1, sameFields: 2 } as const;

export const headerBytes = 9;
export const checksumBytes = 8;
export const firstValkeyVersion = 80;
/**
 * The RDB versions that Quorate reads: from the first with a checksum to those of Redis 8.12 and
 * Valkey 9.2.
 */
export const knownVersions = { oldest: 5, newestOfRedis: 17, newestOfValkey: 81 } as const;

export function isKnownVersion(version: number): boolean {
  return version >= firstValkeyVersion
    ? version <= knownVersions.newestOfValkey
    : version >= knownVersions.oldest && version <= knownVersions.newestOfRedis;
}

/** Reports input that is damaged or unknown, so that nothing after it can be read. */
export class RdbError extends Error {
  override readonly name = 'RdbError';
}

/**
 * Reports that one key cannot be copied, because Quorate lacks its type, or a server rejects it. An import
 * continues with the other keys.
 */
export class KeyRejected extends Error {
  override readonly name = 'Refused';
  /** The category of the problem, such as `too large`, by which a report groups keys. */
  readonly kind: string;

  constructor(kind: string, detail = kind) {
    super(detail);
    this.kind = kind;
  }
}

/** No option lets Quorate store a longer string, so such a string is never read into memory. */
export const stringBytesMax = 64 * 2 ** 20;

export function createTooLargeError(length: number): KeyRejected {
  return new KeyRejected('too large', `it has a string of ${length} bytes`);
}

export function toBytes(word: Buffer | string | number | bigint): Buffer {
  return Buffer.isBuffer(word) ? word : Buffer.from(String(word), 'latin1');
}

/** Parses a score as each version of Redis formats it. Returns NaN for other text. */
export function parseScore(score: Buffer | undefined): number {
  if (score === undefined || score.length > 400) return NaN;
  return Number(score.toString('latin1').replace(/inf$/, 'Infinity').trim() || NaN);
}

export function formatScore(score: number): Buffer {
  return toBytes(Object.is(score, -0) ? '-0' : String(score).replace('Infinity', 'inf'));
}
