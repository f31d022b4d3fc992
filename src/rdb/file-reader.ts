/** Reads the keys of an RDB file in one pass. The checksum comes last, so only a complete pass proves a file intact. */
import { ByteInput } from './byte-input.js';
import { Crc64 } from './crc64.js';
import {
  checksumBytes,
  firstValkeyVersion,
  headerBytes,
  isKnownVersion,
  knownVersions,
  Opcode,
  RdbError,
  KeyRejected,
  type Element,
  type ValueType,
} from './format.js';
import { ScalarReader, type ReadHooks } from './scalar-reader.js';
import { readSmallKey, smallKeyBytesMax, type SmallKey } from './small-keys.js';
import {
  createUnknownCodeError,
  openValue,
  skipKeyAttribute,
  skipModuleData,
} from './value-reader.js';

export interface RdbKey {
  readonly database: number;
  readonly key: Buffer;
  /** The expiry in Unix milliseconds, or 0 if the key never expires. */
  readonly expiresAtMs: number;
  /**
   * The key's value, or the reason why Quorate cannot store it. The elements can be iterated once, and
   * only until the next key is requested. Unread elements are skipped.
   */
  readonly value:
    { readonly type: ValueType; readonly elements: AsyncIterable<Element> } | KeyRejected;
}

export interface FileHooks extends ReadHooks {
  /** Called for each auxiliary (AUX) field of the file, such as `redis-ver`. */
  readonly onProperty?: (name: string, value: string) => void;
  /** Called with the file's RDB version, before any other hook. */
  readonly onVersion?: (version: number) => void;
  /**
   * If this is set, it is called with each small key, which is then not yielded. Which keys are small
   * depends only on the file, so two passes agree on it.
   */
  readonly onSmallKey?: (key: SmallKey, database: number, expiresAtMs: number) => void;
}

/** A record's first byte is an opcode if it is at least this number, and otherwise a value's encoding. */
const opcodeMin = 100;

/**
 * Yields the keys of a file. If the file is damaged, it throws an RdbError that names the cause and
 * its position.
 */
export async function* readRdbFile(
  chunks: AsyncIterator<Buffer> | Iterator<Buffer>,
  hooks: FileHooks = {},
): AsyncGenerator<RdbKey, void> {
  const checksum = new Crc64();
  const input = new ByteInput(chunks, checksum);
  const reader = new ScalarReader(input, await readVersion(input), hooks);
  hooks.onVersion?.(reader.version);
  const { onSmallKey } = hooks;
  let [database, expiresAtMs] = [0, 0];
  let key: Buffer | undefined;
  try {
    for (let code = await input.readByte(); code !== Opcode.end; code = await input.readByte()) {
      reader.unsupported = undefined;
      if (code === Opcode.selectDatabase) database = await reader.readCount();
      else if (code === Opcode.expiryMs) expiresAtMs = Math.max(1, await reader.readTime());
      else if (code === Opcode.expirySeconds)
        expiresAtMs = Math.max(1, (await input.readBytes(4)).readInt32LE() * 1000);
      else if (code >= opcodeMin) await readOtherRecord(reader, code, hooks);
      else {
        const small =
          onSmallKey && readSmallKey(await input.peek(smallKeyBytesMax), code, reader.version);
        if (small === undefined) {
          key = await reader.readString();
          yield* yieldKeyAndSkipRest({ database, key, expiresAtMs }, await openValue(reader, code));
        } else {
          input.skipPeeked(small.fileBytes);
          onSmallKey?.(small, database, expiresAtMs);
        }
        [key, expiresAtMs] = [undefined, 0];
      }
    }
  } catch (cause) {
    if (!(cause instanceof RdbError)) throw cause;
    const inKey = key === undefined ? '' : `, in the key '${key.toString('utf8', 0, 100)}'`;
    throw new RdbError(`${cause.message} (at byte ${input.position}${inKey})`, { cause });
  }
  input.updateChecksum();
  const [computed, stored] = [checksum.digest(), await input.readBytes(checksumBytes)];
  // A server with `rdbchecksum no` stores zeros.
  if (!stored.equals(computed) && stored.some(Boolean))
    throw new RdbError('the checksum is wrong, so the file is damaged: save or copy it again');
  if (!(await input.isAtEnd()))
    throw new RdbError('more data follows the snapshot, as in an AOF file: save an RDB file');
}

/** Yields a key, and then skips the elements that the caller has not read. */
async function* yieldKeyAndSkipRest(
  head: Omit<RdbKey, 'value'>,
  value: Awaited<ReturnType<typeof openValue>>,
): AsyncGenerator<RdbKey> {
  if (value instanceof KeyRejected) return yield { ...head, value };
  // This iterator has no `return`, so a loop that ends early does not close the decoder.
  const iterator: AsyncIterator<Element> = { next: () => value.elements.next() };
  const elements = { [Symbol.asyncIterator]: () => iterator };
  yield { ...head, value: { type: value.type, elements } };
  try {
    while ((await iterator.next()).done !== true);
  } catch (error) {
    // The caller has skipped this value, so it does not matter that Quorate cannot store it.
    if (!(error instanceof KeyRejected)) throw error;
  }
}

async function readVersion(input: ByteInput): Promise<number> {
  if (await input.isAtEnd()) throw new RdbError('the file is empty');
  const header = (await input.readBytes(headerBytes)).toString('latin1');
  const [, digits] = /^(?:REDIS|VALKEY)(\d+)$/.exec(header) ?? [];
  if (digits === undefined)
    throw new RdbError('this is not an RDB file: it starts with neither REDIS nor VALKEY');
  const version = Number(digits);
  if (isKnownVersion(version)) return version;
  const age = version < knownVersions.oldest ? 'older' : 'newer';
  throw new RdbError(
    `RDB version ${version} is ${age} than Quorate can read: import from a running server instead`,
  );
}

/** Reads a record that does not affect the keys. */
async function readOtherRecord(
  reader: ScalarReader,
  code: number,
  hooks: FileHooks,
): Promise<void> {
  if (code === Opcode.property) {
    const [name, value] = [await reader.readString(), await reader.readString()];
    hooks.onProperty?.(name.toString(), value.toString());
  } else if (code === Opcode.functionLibrary) {
    await reader.readString();
    reader.hooks.onOmission('Redis functions');
  } else if (code === Opcode.earlyFunctionLibrary) {
    // The library has a name, an engine, an optional description and its source.
    await reader.readString();
    await reader.readString();
    if ((await reader.readCount()) !== 0) await reader.readString();
    await reader.readString();
    reader.hooks.onOmission('Redis functions');
  } else if (code === Opcode.valkeySlotImport && reader.version >= firstValkeyVersion)
    throw new RdbError(
      'the server was receiving slots, of which the file has only some keys: ' +
        'save it again after the migration',
    );
  else if (code === Opcode.moduleData)
    reader.hooks.onOmission(`the module data ${await skipModuleData(reader)}`);
  else if (code === Opcode.accessFrequency) await reader.input.skip(1);
  else if (code === Opcode.idleTime || code === Opcode.enterpriseIdleTime)
    await reader.skipIntegers(1);
  // Skipping a record by a guessed length could turn the bytes after it into keys that never existed.
  else if (code === Opcode.enterpriseSlot)
    throw new RdbError(
      'the file has slot numbers of Redis Enterprise, which Quorate cannot read: ' +
        'import from a running server instead',
    );
  else if (code === Opcode.databaseSize) await reader.skipIntegers(2);
  else if (code === Opcode.slotSizes) await reader.skipIntegers(3);
  else if (!(await skipKeyAttribute(reader, code))) throw createUnknownCodeError(reader, code);
}
