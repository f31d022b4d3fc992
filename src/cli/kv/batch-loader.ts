/**
 * Writes the batches of `kv load`.
 *
 * Invariant: unless the load replaces keys, each write is conditional on the absence of its key, so it
 * cannot overwrite even what a client has written a moment before. The comparison that follows a refused
 * write only decides whether a conflict is reported, or whether the key has vanished and is written again.
 */
import type { OperationMessage } from '../../../proto/messages.js';
import { clockToleranceMs, isLastItemOfKey, type DumpItem } from '../../backup/values/dump-item.js';
import type { QuorateClient } from '../../client/index.js';
import { recordValueBytesMax } from '../../config/limits.js';
import { asBuffer, noBytes, toMapKey } from '../../runtime/bytes.js';
import { groupBy } from '../../runtime/collections.js';
import { KvError, messageOf } from '../../runtime/errors.js';
import { Semaphore } from '../../runtime/semaphore.js';
import { slotOf } from '../../slots/slot.js';
import { detailToError } from '../../wire/status.js';
import { UsageError } from '../output.js';
import { mayHaveExpired } from '../redis/expiry.js';
import { requireSuccessReply } from './collection-parts.js';
import { writeAttemptsMax } from './collection-steps.js';
import {
  buildRestoreCommand,
  CollectionWriter,
  isRefusal,
  packSmallCollection,
  type Comparison,
  type Outcome,
} from './collection-writer.js';

export const replaceAdvice = 'add --replace (upgrade step "Loads" of 0.7.0 in the changelog)';

/**
 * The timeout of a call that writes or reads a string too long for a gRPC put. Replicating many
 * megabytes can take longer than --timeout, so that every attempt would fail.
 */
const longStringTimeoutMs = 45_000;
/** The number of collections that are written or compared through a temporary copy at the same time. */
const copiesInFlightMax = 16;

export class BatchLoader {
  private readonly client: QuorateClient;
  private readonly replaces: boolean;
  private readonly collections: CollectionWriter;
  private readonly copyLimit = new Semaphore(copiesInFlightMax);
  /** The cluster's time minus this process's monotonic clock. It is fetched once. */
  private clockOffsetMs: Promise<number> | undefined;

  constructor(client: QuorateClient, replaces: boolean) {
    this.client = client;
    this.replaces = replaces;
    this.collections = new CollectionWriter(client, replaces);
  }

  /**
   * Writes items concurrently, except for the parts of one collection. Returns the outcome of each item
   * that ends its key, by that item's `key` object. A write that fails with a transient error is retried once.
   */
  async write(lines: readonly DumpItem[]): Promise<ReadonlyMap<Uint8Array, Outcome>> {
    try {
      const items = lines.map(packSmallCollection);
      const convertExpiry = await this.createExpiryConverter(items);
      const outcomes = new Map(
        items.filter(isLastItemOfKey).map(({ key }): [Uint8Array, Outcome] => [key, 'expired']),
      );
      const writeWhole = async (whole: readonly DumpItem[], attempt = 1): Promise<void> => {
        for (const { key } of whole) outcomes.set(key, 'loaded');
        const refused = await Promise.all([
          this.writeWithCommands(whole.filter(needsRedisCommand)),
          this.writeWithPuts(whole.filter((item) => !needsRedisCommand(item))),
        ]);
        const vanished: DumpItem[] = [];
        await Promise.all(
          refused.flat().map(async (item) => {
            const comparison = await this.compare(item);
            if (comparison === 'vanished') vanished.push(item);
            outcomes.set(item.key, comparison === 'vanished' ? 'conflict' : comparison);
          }),
        );
        if (vanished.length > 0 && attempt < writeAttemptsMax)
          await writeWhole(vanished, attempt + 1);
      };
      const writeParts = async (parts: readonly DumpItem[]): Promise<void> => {
        for (const item of parts) {
          const { key, part } = item;
          if (part !== undefined) await this.collections.append(item, part);
          if (part?.isLast === true)
            outcomes.set(key, await this.collections.finish(key, part.type, convertExpiry(item)));
        }
      };
      const partsByKey = groupBy(
        items.filter(({ part }) => part),
        ({ key }) => toMapKey(key),
      );
      await Promise.all([
        writeWhole(items.filter(({ part }) => !part).flatMap((item) => convertExpiry(item) ?? [])),
        ...Array.from(partsByKey.values(), (parts) => this.copyLimit.run(() => writeParts(parts))),
      ]);
      return outcomes;
    } catch (cause) {
      const isForbidden =
        cause instanceof KvError
          ? cause.code === 'KV_FORBIDDEN'
          : /: NOPERM /.test(messageOf(cause));
      if (this.replaces || !isForbidden) throw cause;
      throw new UsageError(
        `${messageOf(cause)}\nA load must read and write its keys. To overwrite them without reading, ${replaceAdvice}`,
        { cause },
      );
    }
  }

  /** Rejects with UsageError if the input has ended within a collection. */
  requireCompleteCollections(): Promise<void> {
    return this.collections.requireComplete();
  }

  /** The converter returns an item with the expiry to write, or undefined if that has passed. */
  private async createExpiryConverter(
    items: readonly DumpItem[],
  ): Promise<(item: DumpItem) => DumpItem | undefined> {
    const expiring = items.find(({ expiresAtMs = 0 }) => expiresAtMs > 0);
    if (expiring === undefined) return (item) => item;
    this.clockOffsetMs ??= this.client
      .readLogTime(expiring.key)
      .then((timeMs) => timeMs - performance.now());
    const offsetMs = await this.clockOffsetMs;
    return ({ expiresAtMs = 0, ...item }) => {
      if (expiresAtMs === 0) return item;
      const now = offsetMs + performance.now();
      const remainingMs = Math.floor(expiresAtMs - now);
      if (remainingMs <= 0) return undefined;
      // A dump has log times, but Redis commands take wall-clock times. If they differ, a TTL is closer.
      const usesTtl = now - Date.now() > clockToleranceMs;
      return usesTtl ? { ...item, ttlMs: remainingMs } : { ...item, expiresAtMs };
    };
  }

  /** Returns the items whose keys exist, and have been left alone. */
  private async writeWithPuts(items: readonly DumpItem[]): Promise<readonly DumpItem[]> {
    const toPut = ({ key, value, ttlMs = 0 }: DumpItem) =>
      ({ key, value, ttlMs, ifAbsent: !this.replaces }) as const;
    const results = await this.client.batch(
      items.map((item): OperationMessage => ({ put: toPut(item) })),
    );
    const refused: DumpItem[] = [];
    for (const [at, item] of items.entries()) {
      const { put, error: detail } = results[at] ?? {};
      const error = detail && detailToError(detail);
      if (error?.code === 'KV_TOO_LARGE' || error?.code === 'KV_INVALID') throw error;
      // Repeating a put of the same value is safe, whatever the outcome of the first attempt.
      const { applied } = put ?? (await this.client.put(toPut(item)));
      if (!applied) refused.push(item);
    }
    return refused;
  }

  /** Works like `writeWithPuts`, with one call for each hash slot, because a dump lists the keys of a slot together. */
  private async writeWithCommands(items: readonly DumpItem[]): Promise<readonly DumpItem[]> {
    const calls = Array.from(groupBy(items, ({ key }) => slotOf(key)).values(), (together) =>
      // A call can fail because one of its keys is pinned to another slot, or because its reply was
      // lost. The commands are safe to repeat, so each is then sent again alone.
      this.sendCommands(together).catch(async (error: unknown) => {
        if (!(error instanceof KvError)) throw error;
        return (await Promise.all(together.map((item) => this.sendCommands([item])))).flat();
      }),
    );
    return (await Promise.all(calls)).flat();
  }

  private async sendCommands(items: readonly DumpItem[]): Promise<readonly DumpItem[]> {
    const commands = items.map((item) => buildWriteCommand(item, this.replaces));
    const replies = await this.client.commands(
      items[0]?.key ?? noBytes,
      commands,
      chooseTimeout(items),
    );
    return items.filter(({ key }, at) => {
      const reply = replies[at] ?? noBytes;
      if (isRefusal(reply)) return true;
      requireSuccessReply(key, reply);
      return false;
    });
  }

  /** Compares an item with the key that has refused it. Expiries are not compared, because TTLs run down. */
  private async compare(item: DumpItem): Promise<Comparison> {
    const { key, type, value, expiresAtMs = 0 } = item;
    if (type !== undefined) return this.copyLimit.run(() => this.collections.comparePayload(item));
    try {
      const { found, kv } = await this.client.get({ key }, chooseTimeout([item]));
      if (!found || !kv) return mayHaveExpired(expiresAtMs) ? 'expired' : 'vanished';
      return asBuffer(kv.value).equals(value) ? 'loaded' : 'conflict';
    } catch (error) {
      if (error instanceof KvError && error.code === 'KV_WRONG_TYPE') return 'conflict';
      throw error;
    }
  }
}

function chooseTimeout(items: readonly DumpItem[]): { readonly timeoutMs?: number } {
  const hasLongString = items.some(({ value }) => value.length > recordValueBytesMax);
  return hasLongString ? { timeoutMs: longStringTimeoutMs } : {};
}

/**
 * Returns true for a collection, for a Redis string that is too long for a put, and for a key with an expiry
 * time. A put takes only a TTL, which would postpone that time by the latency of the write.
 */
function needsRedisCommand({ type, value, expiresAtMs = 0 }: DumpItem): boolean {
  return type !== undefined || value.length > recordValueBytesMax || expiresAtMs > 0;
}

function buildWriteCommand(item: DumpItem, replaces: boolean): readonly (Uint8Array | string)[] {
  const { key, type, value, expiresAtMs = 0, ttlMs = 0 } = item;
  if (type !== undefined) return buildRestoreCommand(key, value, item, replaces);
  const expiry =
    expiresAtMs > 0 ? ['PXAT', String(expiresAtMs)] : ttlMs > 0 ? ['PX', String(ttlMs)] : [];
  return ['SET', key, value, ...expiry, ...(replaces ? [] : ['NX'])];
}
