/**
 * Writes a full or incremental backup of a cut to a repository, and verifies the new data before
 * committing the manifest.
 */
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { messageOf } from '../errors.js';
import { Unhealthy, UsageError } from '../command-errors.js';
import type { BackupFolder } from './repository.js';
import {
  groupBy,
  homeOf,
  type Manifest,
  type Pack,
  type Place,
  type StoredSlot,
} from './manifest.js';
import { inParallel } from './parallel.js';
import { PackWriter, type PackSizes } from './packs.js';
import { addContent, contentOf, noContent } from './records.js';
import type { Cut, SavedSlot, SlotSource } from './slot-source.js';
import { checkSlots } from './verify.js';
import { shellQuote } from '../config/shell-quote.js';

/** The number of slots that are copied concurrently. Each writer fills its own pack. */
const writersMax = 4;

export interface WriteOptions {
  /**
   * The base of an incremental backup, by name or 'latest'. Slots unchanged since then are not
   * copied. Without it, the backup is a full one.
   */
  readonly since?: string | undefined;
  /** An optional rate limit for reading from the cluster. */
  readonly bytesPerSecond?: number | undefined;
  readonly sizes?: PackSizes;
  /**
   * Aborts the backup immediately with the signal's reason, unless the manifest is already being
   * written.
   */
  readonly signal?: AbortSignal;
  readonly onProgress?: (progress: { readonly slots: number; readonly bytes: number }) => void;
}

/**
 * The result of a backup. `copied` lists the slots and pins that it wrote itself; the others are
 * shared with its base backup.
 */
export interface WrittenBackup {
  readonly manifest: Manifest;
  readonly copied: readonly StoredSlot[];
}

/**
 * Writes a backup. Rejects with UsageError if the repository belongs to another cluster. A failure
 * leaves no new backup.
 */
export async function writeBackup(
  folder: BackupFolder,
  cut: Cut,
  options: WriteOptions = {},
): Promise<WrittenBackup> {
  let id: string | undefined;
  try {
    id = await folder.begin();
    const run = new BackupRun(folder, id, cut, options);
    const work = earlier(folder, cut.clusterId, options.since).then((before) => run.run(before));
    const written = await Promise.race([work, rejectOnAbort(options.signal)]);
    await folder.complete(written.manifest);
    return written;
  } catch (error) {
    if (id !== undefined) await folder.abandon(id);
    if ((error as NodeJS.ErrnoException).code !== 'ENOSPC') throw error;
    const { name } = folder.store;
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

async function earlier(
  folder: BackupFolder,
  clusterId: string,
  since: string | undefined,
): Promise<Manifest | undefined> {
  if ((await folder.names()).length === 0) return undefined;
  const manifest = await folder.read(since);
  if (manifest.clusterId !== clusterId)
    throw new UsageError(
      `${folder.store.name} has backups of cluster '${manifest.clusterId}', and this is cluster '${clusterId}': ` +
        'use a separate directory for each cluster',
    );
  return since === undefined ? undefined : manifest;
}

class BackupRun {
  private readonly folder: BackupFolder;
  private readonly id: string;
  private readonly cut: Cut;
  private readonly options: WriteOptions;
  private readonly packs: Pack[] = [];
  private readonly slots: StoredSlot[] = [];
  private readonly copied: StoredSlot[] = [];
  private readonly sinceMs = performance.now();
  private bytes = 0;

  constructor(folder: BackupFolder, id: string, cut: Cut, options: WriteOptions) {
    this.folder = folder;
    this.id = id;
    this.cut = cut;
    this.options = options;
  }

  async run(before: Manifest | undefined): Promise<WrittenBackup> {
    const { clusterId, takenMs, isConsistent } = this.cut;
    // Slots are copied in ascending order, because the snapshot reader prefetches in that order.
    const changed = this.reuse(before).toSorted((a, b) => a.saved.slot - b.saved.slot);
    await inParallel(writersMax, changed, (sources) => this.copy(sources));
    const slots = this.slots.toSorted((a, b) => a.slot - b.slot);
    const manifest = { id: this.id, clusterId, takenMs, isConsistent, packs: this.packs, slots };
    await checkSlots(this.folder, manifest, this.copied);
    return { manifest, copied: this.copied };
  }

  /**
   * Reuses the extents of slots that have not changed since the base backup, and returns the slots
   * that must be copied.
   */
  private reuse(before: Manifest | undefined): readonly SlotSource[] {
    const old = groupBy(before?.slots ?? [], homeOf);
    const groups = groupBy(this.cut.sources, ({ saved }) => homeOf(entryOf(saved)));
    const indexes = new Map<number, number>();
    return [...groups].flatMap(([home, sources]) => {
      const known = old.get(home) ?? [];
      const isSame =
        known.length === sources.length &&
        sources.every(({ saved }) => known.some((each) => isUnchanged(each, saved)));
      if (!isSame || before === undefined) return sources;
      for (const source of sources) source.skip?.();
      for (const slot of known) {
        const places = slot.places.map(([pack, ...rest]): Place => {
          const index = indexes.get(pack) ?? this.packs.push(packAt(before, pack)) - 1;
          indexes.set(pack, index);
          return [index, ...rest];
        });
        this.slots.push({ ...slot, places });
      }
      return [];
    });
  }

  /** Copies slots sequentially into this worker's packs. */
  private async copy(sources: Iterable<SlotSource>): Promise<void> {
    const writer = new PackWriter(this.folder.store, this.packs, this.options.sizes);
    for (const source of sources) {
      let content = noContent;
      const places = await writer.write(this.atRate(source.pieces()), (piece) => {
        content = addContent(content, contentOf(piece));
      });
      const slot = { ...entryOf(source.saved), ...content, places: [...places] };
      this.slots.push(slot);
      this.copied.push(slot);
      this.options.onProgress?.({ slots: this.slots.length, bytes: this.bytes });
    }
    await writer.end();
  }

  private async *atRate(pieces: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
    const { bytesPerSecond, signal } = this.options;
    for await (const piece of pieces) {
      signal?.throwIfAborted();
      this.bytes += piece.byteLength;
      yield piece;
      if (bytesPerSecond === undefined) continue;
      const dueMs = (1000 * this.bytes) / bytesPerSecond;
      await sleep(Math.max(0, this.sinceMs + dueMs - performance.now()));
    }
  }
}

function packAt({ packs, id }: Manifest, index: number): Pack {
  const pack = packs[index];
  if (pack === undefined) throw new Unhealthy(`backup ${id} does not list pack ${index}`);
  return pack;
}

function entryOf({
  slot,
  pin,
  epoch,
  change,
  shardSum,
  logTimeMs,
}: SavedSlot): Omit<StoredSlot, 'places' | 'keys' | 'bytes' | 'sum'> {
  const key = pin && Buffer.from(pin.key).toString('base64');
  const rule = key === undefined ? {} : { pin: { key, isPrefix: pin?.isPrefix === true } };
  return { slot, ...rule, epoch, change, shardSum, logTimeMs };
}

/**
 * Returns true if a slot is the same as in the base backup. Every write raises the change number,
 * and every new owner the epoch. Both numbers can repeat with different data, after a forced
 * recovery or in a new cluster with an old id, so the checksum is compared too.
 */
function isUnchanged(known: StoredSlot, { slot, epoch, change, shardSum }: SavedSlot): boolean {
  const isSameState = known.epoch === epoch && known.change === change;
  return known.slot === slot && isSameState && known.shardSum === shardSum;
}
