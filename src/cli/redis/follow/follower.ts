/**
 * Keeps Quorate equal to one Redis server, after its snapshot has been copied. It works in *rounds*: a round
 * reads a part of the replication stream, and then brings each key that this part has changed up to date.
 *
 * A changed key is normally copied again, with DUMP, instead of replaying its commands. A copy is safe to
 * repeat, works for any command, restores a key that expired in Quorate while the import lagged, and
 * turns many writes into one. Only large values are updated in place (`key-update.ts`). The offset at which
 * such a value was copied is recorded, so that earlier commands are not applied to it again (rule D461).
 */
import { LRUCache } from 'lru-cache';
import { KiB, MiB } from '../../../bytes.js';
import { Mutex, runWorkers } from '../../../parallel.js';
import { RdbError, type ValueType } from '../../../rdb/format.js';
import { openPayload } from '../../../rdb/payload.js';
import { KeyRejected, type Reply } from '../connection.js';
import { beginValue, measureBatch, type RedisValue } from '../value.js';
import type { KeySelection } from '../key-selection.js';
import type { RedisStore } from '../store.js';
import { applyUpdate, type KeyPair } from './apply-update.js';
import type { Change, ChangeReader } from './change-reader.js';
import { KeyUpdate } from './key-update.js';

export interface FollowerOptions {
  readonly openSource: (database: number) => Promise<RedisStore>;
  readonly target: RedisStore;
  readonly selection: KeySelection;
  readonly concurrency: number;
  readonly onOmission: (what: string) => void;
}

interface ChangedKey {
  readonly database: number;
  readonly key: Buffer;
  /** The changes to apply in place, or undefined if the whole value must be copied again. */
  update: KeyUpdate | undefined;
  /** True if the value needed several transactions or over 1 MiB. To limit memory, such values are copied one at a time. */
  readonly isHuge: boolean;
}

interface LargeValue extends Pick<ChangedKey, 'isHuge'> {
  readonly type: ValueType;
  /** The offset at which the value was copied. */
  readonly offset: number;
}

/** A round ends at these limits, which bound its memory. */
const [roundKeysMax, roundBytesMax] = [50_000, 16 * MiB];
/**
 * A value above either size is *large*: it is updated in place, instead of being copied after each
 * change.
 */
const [smallElementsMax, smallBytesMax] = [128, 16 * KiB];
/** The memory limit of the `largeValues` cache. An evicted key is copied in full at its next change. */
const largeValuesBytesMax = 64 * MiB;
const rejectedKeysMax = 100_000;
/** Redis also sends these commands when a key or field expires, so they do not prove that a client writes. */
const expiryCommands = /^(del|unlink|hdel)$/;

export class Follower {
  /**
   * The keys that could not be copied, with the reasons. All maps of this class are indexed by the
   * key's name in Quorate, as a latin1 string.
   */
  readonly rejected = new Map<string, KeyRejected>();
  /** The number of key updates so far. A key counts once for each round in which it has changed. */
  updateCount = 0;
  /** The replication offset and the key of the latest client write to an imported key. */
  lastWrite: { readonly offset: number; readonly key: Buffer } | undefined;
  private readonly options: FollowerOptions;
  private readonly largeValues = new LRUCache<string, LargeValue>({
    maxSize: largeValuesBytesMax,
    sizeCalculation: (_, name) => 200 + name.length,
  });

  constructor(options: FollowerOptions) {
    this.options = options;
  }

  /** Records the result of copying a key as it was at `offset`. The result is undefined if it was absent. */
  recordCopy(stored: Buffer, result: RedisValue | KeyRejected | undefined, offset: number): void {
    const name = stored.toString('latin1');
    this.largeValues.delete(name);
    this.rejected.delete(name);
    if (result instanceof KeyRejected) {
      if (this.rejected.set(name, result).size > rejectedKeysMax)
        throw new Error(`more than ${rejectedKeysMax} keys cannot be copied: ${result.message}`);
    } else if (result !== undefined && offset >= 0) {
      const bytes = measureBatch(result.firstBatch);
      const isHuge = result.laterBatches !== undefined || bytes > MiB;
      if (isHuge || bytes > smallBytesMax || result.firstBatch.length > smallElementsMax)
        this.largeValues.set(name, { type: result.type, offset, isHuge });
    }
  }

  /** Applies the stream up to `endOffset`, or up to the limits of a round. */
  async runRound(changes: Pick<ChangeReader, 'read' | 'offset'>, endOffset: number): Promise<void> {
    const changed = new Map<string, ChangedKey>();
    const offsetMax = Math.min(endOffset, changes.offset + roundBytesMax);
    while (changes.offset < offsetMax && changed.size < roundKeysMax)
      this.noteChange(await changes.read(), changed);
    const { concurrency, openSource, target } = this.options;
    const mutex = new Mutex();
    await runWorkers(concurrency, changed, async (keys) => {
      for (const [name, { database, key, update, isHuge }] of keys) {
        const stored = Buffer.from(name, 'latin1');
        const pair = { source: await openSource(database), key, target, stored };
        try {
          if (update === undefined || !(await applyUpdate(update, pair)))
            await (isHuge ? mutex.run(() => this.copyKey(pair)) : this.copyKey(pair));
        } catch (error) {
          const problem =
            error instanceof RdbError ? new KeyRejected('unreadable', error.message) : error;
          if (!(problem instanceof KeyRejected)) throw error;
          this.recordCopy(stored, problem, 0);
        }
        this.updateCount++;
      }
    });
  }

  private noteChange(change: Change, changed: Map<string, ChangedKey>): void {
    for (const { database, key } of change.keys) {
      const name = this.options.selection.findStoredKey(database, key)?.toString('latin1');
      if (name === undefined) continue;
      if (!expiryCommands.test(change.name)) this.lastWrite = { offset: change.offset, key };
      const large = this.largeValues.get(name);
      if (large !== undefined && change.offset <= large.offset) continue;
      const entry = changed.get(name) ?? {
        database,
        key,
        update: large && new KeyUpdate(large.type),
        isHuge: large?.isHuge ?? this.rejected.has(name),
      };
      if (entry.update?.add(change, key) === false) entry.update = undefined;
      changed.set(name, entry);
    }
  }

  private async copyKey({ source, key, target, stored }: KeyPair): Promise<void> {
    // The expiry is read separately from the value. If the key changes between the two reads, that
    // change appears in the replication stream, and a later round corrects the copy.
    const [[payload, role], expiresAtMs] = await Promise.all([
      source.connection.readAtomically([['DUMP', key], ['ROLE']]),
      source.readExpiry(key, 'string'),
    ]);
    const value = Buffer.isBuffer(payload) ? await this.decode(payload, expiresAtMs) : undefined;
    await (value === undefined ? target.delete(stored) : target.write(stored, value, true));
    this.recordCopy(stored, value, findOffset(role ?? null));
  }

  private async decode(payload: Buffer, expiresAtMs: number): Promise<RedisValue | undefined> {
    const value = await openPayload(payload, { onOmission: this.options.onOmission });
    if (value === undefined) throw new RdbError('its DUMP payload has a wrong version or checksum');
    return beginValue(value.type, expiresAtMs, value.elements);
  }
}

/** Returns the replication offset from a reply to ROLE. A replica reports -1 while its link to its primary is down. */
function findOffset(role: Reply): number {
  const parts = role as readonly Reply[];
  return Number(parts[String(parts[0]) === 'master' ? 1 : 4]);
}
