/**
 * Reads, writes and compares keys of any type on one side of an import, hiding the type-specific
 * Redis commands.
 */
import type { CollectionType } from '../../backup/values/dump-item.js';
import { noBytes } from '../../runtime/bytes.js';
import { parseScore, toBytes, type Element, type ValueType } from '../../rdb/format.js';
import {
  appendBytesMax,
  buildAddCommands,
  buildAppendCommands,
  buildCleanupCommands,
  buildRenameCommands,
  createTemporaryKey,
  isTemporaryKey,
  otherSlotMessage,
  removeActiveTimes,
  temporaryKeyExpiredMessage,
  temporaryKeyTtlMs,
  writeAttemptsMax,
  type Batch,
} from '../kv/collection-steps.js';
import { compareContents } from '../kv/compare-keys.js';
import { areRowsEqual } from '../kv/stream-pages.js';
import { KeyRejected, type RedisArgv, type RedisConnection, type Reply } from './connection.js';
import { timeLocally } from '../kv/stream-pages.js';
import { detectDialect, hasFieldExpiry, type Dialect } from './dialects.js';
import {
  getFieldExpiry,
  listNames,
  readElements,
  toElements,
  type ElementServer,
} from '../kv/element-reader.js';
import { clampFieldExpiry, clampKeyExpiry, mayHaveExpired, SurvivorCount } from './expiry.js';
import { buildRestoreCommand, encodePayload } from './restore-payload.js';
import { beginValue, hasExpired, listBatches, measureBatch, type RedisValue } from './value.js';

const lengthCommands: Readonly<Record<ValueType, string>> = {
  string: 'STRLEN',
  list: 'LLEN',
  hash: 'HLEN',
  set: 'SCARD',
  zset: 'ZCARD',
  stream: 'XLEN',
};

const absentKeyMessage = 'no such key';
const busyKeyMessage = 'Target key name already exists';

export class RedisStore {
  readonly connection: RedisConnection;
  /** The possible error of the expiry times that this server reports. */
  readonly toleranceMs: number;
  readonly server: ElementServer;
  /** True if RESTORE accepts the payloads of Redis 7.4. Quorate does from the level at which fields can expire. */
  readonly canRestore: boolean;
  private readonly dialect: Dialect;

  constructor(connection: RedisConnection) {
    this.connection = connection;
    this.canRestore = hasFieldExpiry(connection);
    this.dialect = detectDialect(connection);
    this.toleranceMs = this.dialect.toleranceMs;
    this.server = {
      ...timeLocally((argv) => connection.executeArgv(argv)),
      hasFieldExpiry: hasFieldExpiry(connection),
      scan: this.dialect.scan,
    };
  }

  /**
   * Yields the matching keys page by page. A key may appear twice. Temporary copies are left out, because
   * they belong to an import that is running, or expire by themselves.
   */
  async *keys(pattern?: string): AsyncGenerator<readonly Buffer[]> {
    for await (const page of this.dialect.keys(this.connection, pattern))
      yield page.filter((key) => !isTemporaryKey(key));
  }

  async has(key: Buffer): Promise<boolean> {
    return (await this.dialect.readType(this.connection, key)) !== 'none';
  }

  /** Resolves to undefined if the key is absent. Rejects with KeyRejected if Quorate lacks its type. */
  async readType(key: Buffer): Promise<ValueType | undefined> {
    const type = await this.dialect.readType(this.connection, key);
    if (type === 'none') return undefined;
    if (Object.hasOwn(lengthCommands, type)) return type as ValueType;
    throw new KeyRejected(`type ${type}`);
  }

  /** Returns the number of elements in a collection, or of bytes in a string. */
  async readLength(key: Buffer, type: ValueType): Promise<number> {
    return Number(await this.connection.execute(lengthCommands[type], key));
  }

  /** Returns a key's expiry in Unix milliseconds, 0 if it has none, or a time in the past if the key is absent. */
  async readExpiry(key: Buffer, type: ValueType): Promise<number> {
    const expiry = await this.dialect.readExpiry(this.connection, key, type);
    return expiry === -2 ? 1 : clampKeyExpiry(Math.max(0, expiry));
  }

  async read(key: Buffer, type: ValueType): Promise<RedisValue | undefined> {
    return beginValue(type, await this.readExpiry(key, type), readElements(this.server, key, type));
  }

  /** Reads the named fields of a hash with their expiry times, and omits those that do not exist. */
  async readFields(key: Buffer, names: readonly Buffer[]): Promise<Batch> {
    const values = await this.readList('HMGET', key, ...names);
    const pairs = names.flatMap((name, at) =>
      Buffer.isBuffer(values[at]) ? [name, values[at]] : [],
    );
    return (await toElements(this.server, key, 'hash', pairs)).map(clampFieldExpiry);
  }

  /**
   * Writes a value atomically. Unless `replaces` is set, a key that exists is kept, and the result is false
   * if it has another value.
   */
  async write(key: Buffer, value: RedisValue, replaces: boolean): Promise<boolean> {
    const { type, expiresAtMs, firstBatch, laterBatches } = value;
    if (type === 'string') {
      const options = [
        ...(expiresAtMs === 0 ? [] : ['PXAT', expiresAtMs]),
        ...(replaces ? [] : ['NX']),
      ];
      return this.writeWithCommand(key, value, ['SET', key, ...listNames(firstBatch), ...options]);
    }
    if (laterBatches !== undefined) return this.writeThroughCopy(key, type, value, replaces);
    if (this.canRestore && type !== 'stream' && measureBatch(firstBatch) <= appendBytesMax) {
      const payload = encodePayload(type, firstBatch);
      const restore = buildRestoreCommand(key, expiresAtMs, payload, replaces);
      return this.writeWithCommand(key, value, restore);
    }
    if (!replaces) return this.writeThroughCopy(key, type, value, replaces);
    const expiry: RedisArgv[] = expiresAtMs === 0 ? [] : [['PEXPIREAT', key, expiresAtMs]];
    const commands = buildAddCommands(key, type, this.adaptBatch(type, firstBatch));
    await this.connection.executeTransaction([['DEL', key], ...commands, ...expiry]);
    return true;
  }

  async delete(key: Buffer): Promise<void> {
    await this.connection.execute('DEL', key);
  }

  /**
   * Compares a key with a value of another server, whose expiry may be off by `toleranceMs`. If the value
   * comes from a scan, which may repeat elements, `length` must give their real number. The result is
   * `vanished` if the key is deleted during the comparison, which has then used up `laterBatches`.
   */
  async compare(
    key: Buffer,
    value: RedisValue,
    { toleranceMs = 0, length }: { readonly toleranceMs?: number; readonly length?: number } = {},
  ): Promise<'absent' | 'vanished' | 'different' | 'equal'> {
    const type = await this.readType(key);
    if (type !== value.type) return type === undefined ? 'absent' : 'different';
    const [expiresAtMs, hasSameElements] = await Promise.all([
      this.readExpiry(key, type),
      type === 'hash' || type === 'set' || type === 'zset'
        ? this.hasSameMembers(key, value, length)
        : this.hasSameSequence(key, value, toleranceMs > 0),
    ]);
    const hasSameExpiry = Math.abs(expiresAtMs - value.expiresAtMs) <= toleranceMs;
    if (hasSameElements && hasSameExpiry) return 'equal';
    return (await this.has(key)) ? 'different' : 'vanished';
  }

  private async hasSameSequence(
    key: Buffer,
    value: RedisValue,
    isBeforeRedis7: boolean,
  ): Promise<boolean> {
    const areEqual: typeof areRowsEqual = value.type === 'stream' ? areRowsEqual : areElementsEqual;
    const own = readElements(this.server, key, value.type, value.firstBatch.length + 1);
    for await (const batch of listBatches(value))
      for (const element of batch) {
        const next = await own.next();
        if (next.done === true || !areEqual(element, next.value, isBeforeRedis7)) return false;
      }
    return (await own.next()).done === true;
  }

  /**
   * Compares a hash, set or sorted set. Its elements are unique, so the key equals `value` if it contains
   * every element of `value` and has the same length.
   */
  private async hasSameMembers(key: Buffer, value: RedisValue, length?: number): Promise<boolean> {
    const expected = new SurvivorCount();
    for await (const batch of listBatches(value)) {
      if (!(await this.containsMembers(key, value.type, batch))) return false;
      for (const element of batch) expected.add(element);
    }
    const countExpected = (nowMs: number): number =>
      Math.min(expected.countAt(nowMs), length ?? Infinity);
    if (!expected.hasExpiringFields) {
      if ((await this.readLength(key, value.type)) === countExpected(Date.now())) return true;
      if (value.type !== 'hash' || !this.server.hasFieldExpiry) return false;
    }
    // While fields expire, two lengths that were read at different times prove nothing. So both sides
    // count only the fields that are still alive at the end.
    const found = new SurvivorCount();
    for await (const field of readElements(this.server, key, 'hash')) found.add(field);
    const nowMs = Date.now();
    return found.countAt(nowMs) <= countExpected(nowMs);
  }

  private async containsMembers(key: Buffer, type: ValueType, batch: Batch): Promise<boolean> {
    const names = listNames(batch);
    if (type === 'set')
      return (await this.readList('SMISMEMBER', key, ...names)).every((found) => found === 1);
    if (type === 'zset')
      return (await this.readList('ZMSCORE', key, ...names)).every(
        (score, at) => parseScore(toBytes(String(score))) === parseScore(batch[at]?.[1]),
      );
    const getName = ([name]: Element): string | undefined => name?.toString('latin1');
    const fields = new Map(
      (await this.readFields(key, names)).map((each) => [getName(each), each]),
    );
    return batch.every(
      (field) =>
        areElementsEqual(field, fields.get(getName(field)) ?? []) ||
        mayHaveExpired(getFieldExpiry(field)),
    );
  }

  /**
   * Removes the active times of stream consumers if this server would reject them. A server that expires
   * hash fields accepts them too, so one check serves for both.
   */
  adaptBatch(type: ValueType, batch: Batch): Batch {
    if (type !== 'stream' || this.server.hasFieldExpiry) return batch;
    return removeActiveTimes(batch);
  }

  private readList(...argv: RedisArgv): Promise<readonly Reply[]> {
    return this.connection.execute(...argv) as Promise<readonly Reply[]>;
  }

  /**
   * Most values take a single command, because a node commits concurrent commands on one slot together,
   * whereas each transaction waits for a commit of its own.
   */
  private async writeWithCommand(
    key: Buffer,
    value: RedisValue,
    command: RedisArgv,
  ): Promise<boolean> {
    for (let attempt = 1; attempt <= writeAttemptsMax; attempt++) {
      if (await this.tryWrite(command)) return true;
      // An attempt whose reply was lost may have written the key.
      const found = await this.compare(key, value);
      if (found === 'equal' || found === 'different') return found === 'equal';
    }
    return false;
  }

  /**
   * Writes a collection to a temporary key and renames it, so readers never see a partial value. Every
   * step is safe to retry.
   */
  private async writeThroughCopy(
    key: Buffer,
    type: Exclude<ValueType, 'string'>,
    value: RedisValue,
    replaces: boolean,
  ): Promise<boolean> {
    const { connection } = this;
    const copy = createTemporaryKey(key);
    const interrupted = new KeyRejected('interrupted', temporaryKeyExpiredMessage);
    let offset = 0;
    let isCopyKept = (): boolean => false;
    let lastFieldExpiryMs = type === 'hash' ? 1 : Infinity;
    try {
      for await (const batch of listBatches(value)) {
        const step = buildAppendCommands(copy, type, this.adaptBatch(type, batch), offset);
        isCopyKept = startCopyTimer();
        const [found] = await connection.executeTransaction(step);
        if (offset > 0 && found !== 1) throw interrupted;
        offset += batch.length;
        for (const field of type === 'hash' ? batch : [])
          lastFieldExpiryMs = Math.max(lastFieldExpiryMs, getFieldExpiry(field) || Infinity);
      }
      let found: Awaited<ReturnType<typeof compareContents>> = 'vanished';
      for (let attempt = 1; found === 'vanished' && attempt <= writeAttemptsMax; attempt++) {
        if (await this.rename(key, copy, { ...value, type }, replaces)) return true;
        found = await compareContents(this.server, key, copy);
      }
      await this.delete(copy);
      return found === 'equal';
    } catch (error) {
      if (!(error instanceof KeyRejected)) throw error;
      await this.delete(copy);
      if (error.message !== absentKeyMessage) throw error;
      // The copy is gone because the value has expired, or because an earlier attempt has renamed it.
      const isExpired = hasExpired(value.expiresAtMs) || mayHaveExpired(lastFieldExpiryMs);
      if (isExpired && replaces) await this.delete(key);
      // If the copy may have expired, a key that exists need not be its result.
      const wasRenamed = isCopyKept() && (await this.has(key));
      if (!isExpired && !wasRenamed) throw interrupted;
      return true;
    }
  }

  /** Resolves to false if the key exists and is kept. The copy then stays too. */
  private async rename(
    key: Buffer,
    copy: Buffer,
    { type, expiresAtMs }: { readonly type: CollectionType; readonly expiresAtMs: number },
    replaces: boolean,
  ): Promise<boolean> {
    const { connection } = this;
    try {
      const commands = buildRenameCommands(key, copy, type, { expiresAtMs }, replaces);
      return (await connection.executeTransaction(commands)).at(-2) !== 0;
    } catch (error) {
      if (!(error instanceof KeyRejected && error.message.startsWith(otherSlotMessage)))
        throw error;
    }
    // The key has a pin that does not include its copy.
    for (const command of buildCleanupCommands(copy, type)) await connection.executeArgv(command);
    const payload = await connection.execute('DUMP', copy);
    if (!Buffer.isBuffer(payload)) throw new KeyRejected('refused', absentKeyMessage);
    if (!(await this.tryWrite(buildRestoreCommand(key, expiresAtMs, payload, replaces))))
      return false;
    await this.delete(copy);
    return true;
  }

  /** Executes a SET or a RESTORE. Resolves to false if its key exists and is kept. */
  private async tryWrite(command: RedisArgv): Promise<boolean> {
    try {
      return (await this.connection.executeArgv(command)) !== null;
    } catch (error) {
      if (error instanceof KeyRejected && error.message.includes(busyKeyMessage)) return false;
      throw error;
    }
  }
}

/**
 * Returns a test of whether a TTL that is set now cannot have ended yet. It needs both clocks, because the
 * monotonic one stops while the machine is suspended, and the wall clock can be set back.
 */
function startCopyTimer(): () => boolean {
  const [monotonicMs, wallMs] = [performance.now(), Date.now()];
  return () => Math.max(performance.now() - monotonicMs, Date.now() - wallMs) < temporaryKeyTtlMs;
}

function areElementsEqual(one: Element, other: Element): boolean {
  return one.length === other.length && one.every((part, at) => part.equals(other[at] ?? noBytes));
}
