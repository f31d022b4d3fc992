/** Decodes the value of one key, element by element, so that a collection of any size takes little memory. */
import {
  Encoding,
  firstValkeyVersion,
  formatScore,
  Opcode,
  parseScore,
  RdbError,
  toBytes,
  KeyRejected,
  type Element,
  type ValueType,
} from './format.js';
import {
  readIntset,
  readListpack,
  readZiplist,
  readZipmap,
  takeBytes,
  takeInteger,
  type PackedItems,
} from './packed-lists.js';
import type { ScalarReader } from './scalar-reader.js';
import { readStream } from './stream-reader.js';

export interface RdbValue {
  readonly type: ValueType;
  /** Rejects with RdbError or KeyRejected, possibly after some elements. */
  readonly elements: AsyncGenerator<Element, void>;
}

type Decoder = (reader: ScalarReader) => AsyncIterable<Element>;

/** Builds the decoder of a value that consists of a count and that many elements. */
function buildCountedDecoder(readElement: (reader: ScalarReader) => Promise<Element>): Decoder {
  return async function* (reader) {
    for (let left = await reader.readCount(); left > 0; left--) yield await readElement(reader);
  };
}

/**
 * Builds the decoder of a value that is packed into one listpack, ziplist or intset. If an element has
 * several items, such as a field and its value, `takeRest` reads those after the first.
 */
function buildPackedDecoder(
  readContainer: (bytes: Buffer) => PackedItems,
  takeRest: (items: PackedItems) => Element = () => [],
): Decoder {
  return async function* (reader) {
    const bytes = await reader.readString();
    if (reader.unsupported !== undefined) return;
    const items = readContainer(bytes);
    for (const first of items) yield [toBytes(first), ...takeRest(items)];
  };
}

const readStringElement = async (reader: ScalarReader): Promise<Element> => [
  await reader.readString(),
];
const readFieldAndValue = async (reader: ScalarReader): Promise<Element> => [
  await reader.readString(),
  await reader.readString(),
];
const takeValue = (items: PackedItems): Element => [takeBytes(items)];
const takeScore = (items: PackedItems): Element => [checkScore(parseScore(takeBytes(items)))];
const encodeOptionalExpiry = (timeMs: number): Element =>
  timeMs > 0 ? [toBytes(BigInt(timeMs))] : [];

function checkScore(score: number): Buffer {
  if (Number.isNaN(score)) throw new RdbError('a score is not a number');
  return formatScore(score);
}

async function* readPlainString(reader: ScalarReader): AsyncGenerator<Element> {
  yield await readStringElement(reader);
}

async function readScoredMember(reader: ScalarReader): Promise<Element> {
  return [await reader.readString(), checkScore((await reader.input.readBytes(8)).readDoubleLE())];
}

/** Before Redis 4.0, a score is text after a length byte. The lengths 253 to 255 stand for these scores. */
const specialScores = [NaN, Infinity, -Infinity];

async function readMemberWithTextScore(reader: ScalarReader): Promise<Element> {
  const [member, length] = [await reader.readString(), await reader.input.readByte()];
  const score = specialScores[length - 253] ?? parseScore(await reader.input.readBytes(length));
  return [member, checkScore(score)];
}

/**
 * A list is stored as a sequence of nodes. From Redis 7 on, each node starts with a tag, which indexes
 * this array: 1 marks a single element, and 2 a listpack.
 */
const listNodeDecoders = [undefined, readPlainString, buildPackedDecoder(readListpack)];

async function* readList(
  reader: ScalarReader,
  decodeUntaggedNode?: Decoder,
): AsyncGenerator<Element> {
  for (let left = await reader.readCount(); left > 0; left--) {
    const decodeNode = decodeUntaggedNode ?? listNodeDecoders[await reader.readCount()];
    if (decodeNode === undefined) throw new RdbError('a node of a list is damaged');
    yield* decodeNode(reader);
    await reader.hooks.chargeBytes(0);
  }
}

/**
 * Reads a hash with expiring fields. The hash starts with its earliest expiry time. Each field starts
 * with `expiry - earliest + 1`, or with 0 if it never expires.
 */
async function* readExpiringHash(reader: ScalarReader): AsyncGenerator<Element> {
  const earliestMs = await reader.readTime();
  yield* buildCountedDecoder(async () => {
    const distance = await reader.readCount();
    return [
      ...(await readFieldAndValue(reader)),
      ...encodeOptionalExpiry(distance && earliestMs + distance - 1),
    ];
  })(reader);
}

async function readEarlyExpiringField(reader: ScalarReader): Promise<Element> {
  const expiresAtMs = await reader.readCount();
  return [...(await readFieldAndValue(reader)), ...encodeOptionalExpiry(expiresAtMs)];
}

const readPackedExpiringFields = buildPackedDecoder(readListpack, (items) => [
  takeBytes(items),
  ...encodeOptionalExpiry(Number(takeInteger(items))),
]);

async function* readExpiringHashListpack(reader: ScalarReader): AsyncGenerator<Element> {
  await reader.readTime();
  yield* readPackedExpiringFields(reader);
}

async function readValkeyField(reader: ScalarReader): Promise<Element> {
  return [...(await readFieldAndValue(reader)), ...encodeOptionalExpiry(await reader.readTime())];
}

type Decoders = Readonly<Record<number, readonly [ValueType, Decoder]>>;

const commonDecoders: Decoders = {
  [Encoding.string]: ['string', readPlainString],
  [Encoding.list]: ['list', buildCountedDecoder(readStringElement)],
  [Encoding.listZiplist]: ['list', buildPackedDecoder(readZiplist)],
  [Encoding.listZiplists]: ['list', (reader) => readList(reader, buildPackedDecoder(readZiplist))],
  [Encoding.listListpacks]: ['list', readList],
  [Encoding.set]: ['set', buildCountedDecoder(readStringElement)],
  [Encoding.intset]: ['set', buildPackedDecoder(readIntset)],
  [Encoding.setListpack]: ['set', buildPackedDecoder(readListpack)],
  [Encoding.zset]: ['zset', buildCountedDecoder(readScoredMember)],
  [Encoding.zsetTextScores]: ['zset', buildCountedDecoder(readMemberWithTextScore)],
  [Encoding.zsetZiplist]: ['zset', buildPackedDecoder(readZiplist, takeScore)],
  [Encoding.zsetListpack]: ['zset', buildPackedDecoder(readListpack, takeScore)],
  [Encoding.hash]: ['hash', buildCountedDecoder(readFieldAndValue)],
  [Encoding.hashZipmap]: ['hash', buildPackedDecoder(readZipmap, takeValue)],
  [Encoding.hashZiplist]: ['hash', buildPackedDecoder(readZiplist, takeValue)],
  [Encoding.hashListpack]: ['hash', buildPackedDecoder(readListpack, takeValue)],
  [Encoding.stream1]: ['stream', (reader) => readStream(reader, 1)],
  [Encoding.stream2]: ['stream', (reader) => readStream(reader, 2)],
  [Encoding.stream3]: ['stream', (reader) => readStream(reader, 3)],
};

/** Since their fork, Redis and Valkey have given the same numbers to different encodings. */
const valkeyDecoders: Decoders = {
  ...commonDecoders,
  [Encoding.valkeyExpiringHash]: ['hash', buildCountedDecoder(readValkeyField)],
};

const redisDecoders: Decoders = {
  ...commonDecoders,
  [Encoding.earlyExpiringHash]: ['hash', buildCountedDecoder(readEarlyExpiringField)],
  [Encoding.earlyExpiringHashListpack]: ['hash', readPackedExpiringFields],
  [Encoding.expiringHash]: ['hash', readExpiringHash],
  [Encoding.expiringHashListpack]: ['hash', readExpiringHashListpack],
  [Encoding.stream4]: ['stream', (reader) => readStream(reader, 4)],
  [Encoding.stream5]: ['stream', (reader) => readStream(reader, 5)],
};

/** Starts to read a value. A value of a type that Quorate lacks is skipped, and the reason is returned. */
export async function openValue(
  reader: ScalarReader,
  encoding: number,
): Promise<RdbValue | KeyRejected> {
  const isValkey = reader.version >= firstValkeyVersion;
  if (encoding === Encoding.untaggedModule)
    throw new RdbError(
      'only its module can read a value that a release candidate of Redis 4.0 has saved: ' +
        'load the file in Redis, and save it again',
    );
  if (encoding === Encoding.module)
    return new KeyRejected(`module type ${await skipModuleData(reader)}`);
  if (encoding === Encoding.array && !isValkey) return skipArray(reader);
  const [type, decode] = (isValkey ? valkeyDecoders : redisDecoders)[encoding] ?? [];
  if (type === undefined || decode === undefined) throw createUnknownCodeError(reader, encoding);
  async function* readElements(elements: AsyncIterable<Element>): AsyncGenerator<Element, void> {
    for await (const element of elements)
      if (reader.unsupported === undefined) yield element;
      else await reader.hooks.chargeBytes(0);
    if (reader.unsupported !== undefined) throw reader.unsupported;
  }
  return { type, elements: readElements(decode(reader)) };
}

export function createUnknownCodeError({ version }: ScalarReader, code: number): RdbError {
  return new RdbError(
    `the record type ${code} of RDB version ${version} is unknown: the data is damaged, ` +
      'or uses a feature that Quorate cannot read',
  );
}

/** Skips the tagged fields that a module has saved, and returns the name of the module's data type. */
export async function skipModuleData(reader: ScalarReader): Promise<string> {
  const id = Buffer.alloc(8);
  id.writeBigUInt64BE(BigInt(await reader.readInteger()));
  await skipModuleFields(reader);
  // The id starts with the nine characters of the name, in six bits each.
  return id.toString('base64url').slice(0, 9);
}

/**
 * Skips a record with which Redis describes the value that follows, in a file or in a payload. Resolves
 * to false if `code` starts no such record.
 */
export async function skipKeyAttribute(reader: ScalarReader, code: number): Promise<boolean> {
  if (reader.version >= firstValkeyVersion) return false;
  if (code !== Opcode.keyMetadata) return code === Opcode.noEviction;
  await reader.readEach(async () => {
    // Four bytes name the class of the metadata.
    await reader.input.skip(4);
    await skipModuleFields(reader);
  });
  reader.hooks.onOmission('the metadata that modules have attached to keys');
  return true;
}

async function skipModuleFields(reader: ScalarReader): Promise<void> {
  // The tags 1 and 2 mark an integer, 3 a float, 4 a double, 5 a string, and 0 the end.
  for (let tag = await reader.readCount(); tag !== 0; tag = await reader.readCount()) {
    if (tag <= 2) await reader.readInteger();
    else if (tag <= 4) await reader.input.skip(tag === 3 ? 4 : 8);
    else if (tag === 5) await reader.readString();
    else throw new RdbError('the data of a module is damaged');
    await reader.hooks.chargeBytes(0);
  }
}

async function skipArray(reader: ScalarReader): Promise<KeyRejected> {
  const count = await reader.readCount();
  const hasInsertPosition = (await reader.readCount()) !== 0;
  if (hasInsertPosition) await reader.readInteger();
  for (let left = count; left > 0; left--) {
    // Each element has an index and a tag. The tags 1 and 2 mark numbers, and the others strings.
    await reader.readInteger();
    const tag = await reader.readCount();
    await (tag === 1 || tag === 2 ? reader.input.skip(8) : reader.readString());
    await reader.hooks.chargeBytes(0);
  }
  return new KeyRejected('type array');
}
