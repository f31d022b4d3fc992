/**
 * Writes a full or incremental backup from a cluster snapshot (a Cut) to a repository. The new data
 * is verified before the manifest is committed.
 */
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { messageOf } from '../errors.js';
import { Unhealthy, UsageError } from '../command-errors.js';
import type { BackupRepository } from './repository.js';
import {
  groupBy,
  findHashSlot,
  type Manifest,
  type Pack,
  type Extent,
  type ManifestSlot,
} from './manifest.js';
import { runWorkers } from './parallel.js';
import { PackWriter, type PackSizes } from './packs.js';
import { addTotals, computeTotals, emptyTotals } from './records.js';
import type { Cut, SlotMetadata, SlotSource } from './slot-source.js';
import { verifySlots } from './verify.js';
import { shellQuote } from '../config/shell-quote.js';

/** The number of slots that are copied concurrently. Each writer fills its own pack file. */
const writersMax = 4;

export interface WriteOptions {
  /**
   * The base of an incremental backup, by name or 'latest'. Slots unchanged since then are not
   * copied. Without it, the backup is a full one.
   */
  readonly since?: string | undefined;
  /** An optional rate limit for reading from the cluster. */
  readonly bytesPerSecond?: number | undefined;
  /** Overrides the default sizes of pack files and of their blocks. */
  readonly sizes?: PackSizes;
  /**
   * Aborts the backup immediately with the signal's reason, unless the manifest is already being
   * written.
   */
  readonly signal?: AbortSignal;
  readonly onProgress?: (progress: { readonly slots: number; readonly bytes: number }) => void;
}

/**
 * The result of a backup. `copied` lists the slots whose data was written anew. The data of the
 * other slots is shared with the base backup.
 */
export interface WrittenBackup {
  readonly manifest: Manifest;
  /** The slots whose data this backup wrote itself. */
  readonly copied: readonly ManifestSlot[];
}

/**
 * Writes a backup. Rejects with UsageError if the repository belongs to another cluster. A failure
 * leaves no new backup.
 */
export async function writeBackup(
  repository: BackupRepository,
  cut: Cut,
  options: WriteOptions = {},
): Promise<WrittenBackup> {
  let id: string | undefined;
  try {
    id = await repository.beginBackup();
    const run = new BackupWriter(repository, id, cut, options);
    const work = readBaseManifest(repository, cut.clusterId, options.since).then((base) =>
      run.run(base),
    );
    const written = await Promise.race([work, rejectOnAbort(options.signal)]);
    await repository.commit(written.manifest);
    return written;
  } catch (error) {
    if (id !== undefined) await repository.removeInProgressMarker(id);
    if ((error as NodeJS.ErrnoException).code !== 'ENOSPC') throw error;
    const { name } = repository.store;
    throw new Error(
      `the disk of ${name} is full, and this backup was aborted: free some space, for example with ` +
        `quorate backup prune ${shellQuote(name)} --keep 3, then repeat it (${messageOf(error)})`,
      { cause: error },
    );
  }
}

async function rejectOnAbort(signal = new AbortController().signal): Promise<never> {
  if (!signal.aborted) await once(signal, 'abort');
  throw signal.reason;
}

async function readBaseManifest(
  repository: BackupRepository,
  clusterId: string,
  since: string | undefined,
): Promise<Manifest | undefined> {
  if ((await repository.listCompleteBackups()).length === 0) return undefined;
  const manifest = await repository.read(since);
  if (manifest.clusterId !== clusterId)
    throw new UsageError(
      `${repository.store.name} has backups of cluster '${manifest.clusterId}', and this is cluster '${clusterId}': ` +
        'use a separate directory for each cluster',
    );
  return since === undefined ? undefined : manifest;
}

class BackupWriter {
  private readonly repository: BackupRepository;
  private readonly backupId: string;
  private readonly clusterSnapshot: Cut;
  private readonly options: WriteOptions;
  private readonly packs: Pack[] = [];
  private readonly slots: ManifestSlot[] = [];
  private readonly copiedSlots: ManifestSlot[] = [];
  private readonly startedMs = performance.now();
  private bytesRead = 0;

  constructor(repository: BackupRepository, id: string, cut: Cut, options: WriteOptions) {
    this.repository = repository;
    this.backupId = id;
    this.clusterSnapshot = cut;
    this.options = options;
  }

  async run(base: Manifest | undefined): Promise<WrittenBackup> {
    const { clusterId, takenMs, isConsistent } = this.clusterSnapshot;
    // Slots are copied in ascending order, because the snapshot reader prefetches in that order.
    const changed = this.reuseUnchangedSlots(base).toSorted(
      (a, b) => a.metadata.slot - b.metadata.slot,
    );
    await runWorkers(writersMax, changed, (sources) => this.copySlots(sources));
    const slots = this.slots.toSorted((a, b) => a.slot - b.slot);
    const manifest = {
      id: this.backupId,
      clusterId,
      takenMs,
      isConsistent,
      packs: this.packs,
      slots,
    };
    await verifySlots(this.repository, manifest, this.copiedSlots);
    return { manifest, copied: this.copiedSlots };
  }

  /**
   * Reuses the base backup's data for the slots that have not changed since, and returns the slots
   * that must be copied.
   */
  private reuseUnchangedSlots(base: Manifest | undefined): readonly SlotSource[] {
    const old = groupBy(base?.slots ?? [], findHashSlot);
    const groups = groupBy(this.clusterSnapshot.sources, ({ metadata }) =>
      findHashSlot(toManifestEntry(metadata)),
    );
    const indexes = new Map<number, number>();
    return [...groups].flatMap(([hashSlot, sources]) => {
      const previous = old.get(hashSlot) ?? [];
      const isSame =
        previous.length === sources.length &&
        sources.every(({ metadata }) => previous.some((each) => isUnchanged(each, metadata)));
      if (!isSame || base === undefined) return sources;
      for (const source of sources) source.skip?.();
      for (const slot of previous) {
        const places = slot.places.map(([pack, ...rest]): Extent => {
          const index = indexes.get(pack) ?? this.packs.push(getPack(base, pack)) - 1;
          indexes.set(pack, index);
          return [index, ...rest];
        });
        this.slots.push({ ...slot, places });
      }
      return [];
    });
  }

  /** Copies slots sequentially into this worker's packs. */
  private async copySlots(sources: Iterable<SlotSource>): Promise<void> {
    const writer = new PackWriter(this.repository.store, this.packs, this.options.sizes);
    for (const source of sources) {
      let content = emptyTotals;
      const places = await writer.write(this.throttle(source.readChunks()), (chunk) => {
        content = addTotals(content, computeTotals(chunk));
      });
      const slot = { ...toManifestEntry(source.metadata), ...content, places: [...places] };
      this.slots.push(slot);
      this.copiedSlots.push(slot);
      this.options.onProgress?.({ slots: this.slots.length, bytes: this.bytesRead });
    }
    await writer.flushPack();
  }

  private async *throttle(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
    const { bytesPerSecond, signal } = this.options;
    for await (const chunk of chunks) {
      signal?.throwIfAborted();
      this.bytesRead += chunk.byteLength;
      yield chunk;
      if (bytesPerSecond === undefined) continue;
      const dueMs = (1000 * this.bytesRead) / bytesPerSecond;
      await sleep(Math.max(0, this.startedMs + dueMs - performance.now()));
    }
  }
}

function getPack({ packs, id }: Manifest, index: number): Pack {
  const pack = packs[index];
  if (pack === undefined) throw new Unhealthy(`backup ${id} does not list pack ${index}`);
  return pack;
}

function toManifestEntry({
  slot,
  pin,
  epoch,
  change,
  shardSum,
  logTimeMs,
}: SlotMetadata): Omit<ManifestSlot, 'places' | 'keys' | 'bytes' | 'sum'> {
  const key = pin && Buffer.from(pin.key).toString('base64');
  const rule = key === undefined ? {} : { pin: { key, isPrefix: pin?.isPrefix === true } };
  return { slot, ...rule, epoch, change, shardSum, logTimeMs };
}

/**
 * Returns true if a slot is the same as in the base backup. Every write raises the slot's change
 * number, and every change of owner raises its epoch. Both numbers can repeat with different data,
 * after a forced recovery or in a new cluster with an old id, so the checksum is compared too.
 */
function isUnchanged(
  previous: ManifestSlot,
  { slot, epoch, change, shardSum }: SlotMetadata,
): boolean {
  const isSameState = previous.epoch === epoch && previous.change === change;
  return previous.slot === slot && isSameState && previous.shardSum === shardSum;
}
