/**
 * Copies keys from one source server to Quorate, as they are now: it reads many of them with DUMP in one
 * request, and then writes them, or deletes those that are gone. A copy is safe to repeat, and is right
 * whichever commands have changed the key.
 */
import { hash } from 'node:crypto';
import { LRUCache } from 'lru-cache';
import { KiB, MiB } from '../../../runtime/bytes.js';
import { groupBy } from '../../../runtime/collections.js';
import { runWorkers } from '../../../runtime/parallel.js';
import { RdbError, type ValueType } from '../../../rdb/format.js';
import { openPayload } from '../../../rdb/payload.js';
import { slotOf } from '../../../slots/slot.js';
import { isForbidden, KeyRejected } from '../connection.js';
import type { RedisStore } from '../store.js';
import { beginValue, measureBatch, type RedisValue } from '../value.js';
import { readDumps, type Dump, type KeyDump } from './dump-reader.js';
import { findTinyValue, writeTinyValues, type TinyValue } from './tiny-values.js';

export interface CopierOptions {
  readonly openSource: (database: number) => Promise<RedisStore>;
  readonly target: RedisStore;
  readonly concurrency: number;
  readonly onOmission: (what: string) => void;
}

export interface SourceKey {
  readonly database: number;
  readonly key: Buffer;
  /** The key's name in Quorate, as a latin1 string. All maps of keys are indexed by it. */
  readonly name: string;
  /** If the key's DUMP payload still has this digest, Quorate's copy is left as it is. */
  readonly digest?: string | undefined;
}

export interface Copy {
  /** The digest of the value's payload, if it is a stream that may have consumer groups. */
  readonly streamDigest: string | undefined;
  /** The time at which the request that read the key was sent. */
  readonly startedAtMs: number;
}

/** Called after a key was written, deleted or rejected. `copy` is defined only in the first case. */
export type CopyListener<Key> = (key: Key, copy: Copy | undefined) => void;

export interface LargeValue {
  readonly type: ValueType;
  /** The replication offset at which the value was copied, or -1 if that is unknown. */
  readonly offset: number;
  /** The estimated size, with the updates since the copy. It is Infinity if the copy needed several transactions. */
  bytes: number;
}

/** A value with more elements is *large*, and too costly to be copied after each change. */
const smallElementsMax = 128;
/** A value with more bytes is large too. */
const smallBytesMax = 16 * KiB;
/** A value with more bytes is *huge*. To limit memory and the source's pauses, such values are copied one at a time. */
const largeBytesMax = MiB;
/** The memory limit of the `largeValues` cache. An evicted key counts as small until its next copy. */
const largeValuesBytesMax = 64 * MiB;
const rejectedKeysMax = 100_000;
/** A request reads at most this many keys, because the source serves no other client meanwhile. */
const batchKeysMax = 64;
/** A request has fewer keys if the sizes of the latest values suggest that its reply would exceed this. */
const batchBytesTarget = MiB;

const digestPayload = (payload: Buffer): string => hash('sha256', payload, 'base64');

export class KeyCopier {
  /** The keys that could not be copied, with the reasons. */
  readonly rejected = new Map<string, KeyRejected>();
  readonly largeValues = new LRUCache<string, LargeValue>({
    maxSize: largeValuesBytesMax,
    sizeCalculation: (_, name) => 200 + name.length,
  });
  private readonly options: CopierOptions;
  private readonly readsOffset: boolean;
  /** The number of keys in the next request. It starts low, because no size is known yet. */
  private batchLength = 1;

  /** With `readsOffset`, each copy also reads the source's replication offset, which needs ROLE. */
  constructor(options: CopierOptions, readsOffset: boolean) {
    this.options = options;
    this.readsOffset = readsOffset;
  }

  /** Records the result of copying a key as it was at `offset`. The result is undefined if it was absent or tiny. */
  recordCopy(name: string, result: RedisValue | KeyRejected | undefined, offset: number): void {
    this.largeValues.delete(name);
    this.rejected.delete(name);
    if (result instanceof KeyRejected) {
      if (this.rejected.set(name, result).size > rejectedKeysMax)
        throw new Error(`more than ${rejectedKeysMax} keys cannot be copied: ${result.message}`);
    } else if (result !== undefined) {
      const bytes = result.laterBatches === undefined ? measureBatch(result.firstBatch) : Infinity;
      if (bytes > smallBytesMax || result.firstBatch.length > smallElementsMax)
        this.largeValues.set(name, { type: result.type, offset, bytes });
    }
  }

  /**
   * Records that an update in place may have added `bytes` to a large value. Updates can also remove
   * elements, so the source measures the value before it counts as huge, if it allows that.
   */
  async recordGrowth({ database, key, name }: SourceKey, bytes: number): Promise<void> {
    const large = this.largeValues.peek(name);
    if (large === undefined || large.bytes > largeBytesMax) return;
    large.bytes += bytes;
    if (large.bytes <= largeBytesMax) return;
    const { connection } = await this.options.openSource(database);
    try {
      large.bytes = Number(await connection.execute('MEMORY', 'USAGE', key));
    } catch (error) {
      if (!isForbidden(error)) throw error;
    }
  }

  /** Copies distinct keys. Calls must not overlap, or an older copy of a key could overwrite a newer one. */
  async copy<Key extends SourceKey>(
    keys: readonly Key[],
    listener: CopyListener<Key> = () => undefined,
  ): Promise<void> {
    const hugeKeys: Key[] = [];
    const otherKeys: Key[] = [];
    for (const key of keys) {
      const bytes = this.largeValues.get(key.name)?.bytes ?? 0;
      const isHuge = bytes > largeBytesMax || this.rejected.has(key.name);
      (isHuge ? hugeKeys : otherKeys).push(key);
    }
    // The keys of a slot are put next to each other, so that one transaction or MSET can cover them.
    const groups = [...groupBy(otherKeys, ({ database }) => database).values()].map((group) =>
      [...groupBy(group, ({ key }) => slotOf(key)).values()].flat(),
    );
    const workers = Math.ceil(this.options.concurrency / batchKeysMax);
    await runWorkers(workers, this.cutBatches(groups), async (batches) => {
      for (const batch of batches) await this.copyBatch(batch, listener);
    });
    for (const key of hugeKeys) await this.copyBatch([key], listener);
  }

  private *cutBatches<Key>(groups: readonly (readonly Key[])[]): Generator<readonly Key[]> {
    for (const group of groups)
      for (let at = 0; at < group.length;) {
        const batch = group.slice(at, at + this.batchLength);
        at += batch.length;
        yield batch;
      }
  }

  /** Copies keys of one database. */
  private async copyBatch<Key extends SourceKey>(
    batch: readonly Key[],
    listener: CopyListener<Key>,
  ): Promise<void> {
    const { openSource, concurrency } = this.options;
    const { connection } = await openSource(batch[0]?.database ?? 0);
    const startedAtMs = Date.now();
    const dumps = await readDumps(connection, batch, this.readsOffset);
    const bytes = dumps.reduce(
      (sum, [, dump]) => sum + (dump instanceof KeyRejected ? 0 : (dump.payload?.length ?? 0)),
      1,
    );
    const fitting = Math.ceil((batchBytesTarget * batch.length) / bytes);
    this.batchLength = Math.min(2 * this.batchLength, fitting, batchKeysMax, concurrency);
    const remaining = await this.writeTiny(dumps, (key) =>
      listener(key, { streamDigest: undefined, startedAtMs }),
    );
    await runWorkers(remaining.length, remaining, async (items) => {
      for (const [key, dump] of items)
        try {
          if (dump instanceof KeyRejected) throw dump;
          await this.writeDump(key, dump, startedAtMs, listener);
        } catch (error) {
          const problem =
            error instanceof RdbError ? new KeyRejected('unreadable', error.message) : error;
          if (!(problem instanceof KeyRejected)) throw error;
          this.recordCopy(key.name, problem, -1);
          listener(key, undefined);
        }
    });
  }

  /** Writes the tiny values among the dumps, and resolves to the dumps that remain to be written. */
  private async writeTiny<Key extends SourceKey>(
    dumps: readonly KeyDump<Key>[],
    onWritten: (key: Key) => void,
  ): Promise<readonly KeyDump<Key>[]> {
    const { target } = this.options;
    if (!target.canRestore) return dumps;
    const remaining: KeyDump<Key>[] = [];
    const tiny = new Map<TinyValue, KeyDump<Key>>();
    for (const each of dumps) {
      const [{ name }, dump] = each;
      const value =
        dump instanceof KeyRejected ? undefined : findTinyValue(Buffer.from(name, 'latin1'), dump);
      if (value === undefined) remaining.push(each);
      else tiny.set(value, each);
    }
    const refused = await writeTinyValues(target.connection, [...tiny.keys()]);
    for (const [value, each] of tiny)
      if (refused.has(value)) remaining.push(each);
      else {
        this.recordCopy(each[0].name, undefined, -1);
        onWritten(each[0]);
      }
    return remaining;
  }

  private async writeDump<Key extends SourceKey>(
    key: Key,
    { payload, expiresAtMs, offset }: Dump,
    startedAtMs: number,
    listener: CopyListener<Key>,
  ): Promise<void> {
    if (key.digest !== undefined && payload !== undefined && key.digest === digestPayload(payload))
      return;
    const [{ target }, stored] = [this.options, Buffer.from(key.name, 'latin1')];
    const value = payload && (await this.decode(payload, expiresAtMs));
    await (value === undefined ? target.delete(stored) : target.write(stored, value, true));
    this.recordCopy(key.name, value, offset);
    if (payload === undefined || value === undefined) return listener(key, undefined);
    listener(key, {
      streamDigest: mayHaveGroups(value) ? digestPayload(payload) : undefined,
      startedAtMs,
    });
  }

  private async decode(payload: Buffer, expiresAtMs: number): Promise<RedisValue | undefined> {
    const value = await openPayload(payload, { onOmission: this.options.onOmission });
    if (value === undefined) throw new RdbError('its DUMP payload has a wrong version or checksum');
    return beginValue(value.type, expiresAtMs, value.elements);
  }
}

/** The rows of groups follow a stream's entries, so the first batch of a long stream does not show them. */
function mayHaveGroups({ type, firstBatch, laterBatches }: RedisValue): boolean {
  return (
    type === 'stream' &&
    (laterBatches !== undefined || firstBatch.some(([kind]) => String(kind) === 'GROUP'))
  );
}
