/**
 * Reads slots, with prefetching, from the engine snapshot that a shard leader has opened for a
 * backup.
 */
import type { ReadViewReply, SlotPart } from '../../../proto/messages.js';

/**
 * The maximum number of slots in one request. Reading a slot takes the node about 50 microseconds,
 * during which it serves no other requests.
 */
const prefetchSlotsMax = 64;

export type ReadSlotParts = (slots: readonly number[], after: Uint8Array) => Promise<ReadViewReply>;

/**
 * Fetches each slot once, even though several backup writers read slots from the snapshot
 * concurrently.
 */
export class SnapshotReader {
  /** The slots that have not been fetched yet, in the order in which they will be read. */
  private readonly unfetchedSlots: Set<number>;
  private readonly readSlotParts: ReadSlotParts;
  /** The prefetched first part of each slot, by slot number. */
  private readonly prefetchedParts = new Map<number, SlotPart>();
  /**
   * The prefetch request in flight. The next request waits for it, because the node may return
   * fewer slots than were requested.
   */
  private prefetchInFlight: Promise<void> | undefined;

  constructor(slots: readonly number[], read: ReadSlotParts) {
    this.unfetchedSlots = new Set(slots);
    this.readSlotParts = read;
  }

  /** Adds a slot that will be read after all earlier ones. */
  add(slot: number): void {
    this.unfetchedSlots.add(slot);
  }

  skip(slot: number): void {
    this.unfetchedSlots.delete(slot);
  }

  async *readChunks(slot: number): AsyncGenerator<Uint8Array, void, void> {
    for (let part = await this.readFirstPart(slot); ; part = await this.readNextPart(part)) {
      if (part.records.byteLength > 0) yield part.records;
      if (part.end) return;
    }
  }

  private async readNextPart({ slot, next }: SlotPart): Promise<SlotPart> {
    const { parts } = await this.readSlotParts([slot], next);
    return requireFirstPart(parts, slot);
  }

  private async readFirstPart(slot: number): Promise<SlotPart> {
    for (;;) {
      const part = this.prefetchedParts.get(slot);
      this.prefetchedParts.delete(slot);
      if (part !== undefined) return part;
      this.prefetchInFlight ??= this.prefetchFromSlot(slot).finally(() => {
        this.prefetchInFlight = undefined;
      });
      await this.prefetchInFlight;
    }
  }

  private async prefetchFromSlot(slot: number): Promise<void> {
    const requested = [slot];
    for (const each of this.unfetchedSlots)
      if (each > slot && requested.push(each) === prefetchSlotsMax) break;
    const { parts } = await this.readSlotParts(requested, new Uint8Array());
    for (const part of [requireFirstPart(parts, slot), ...parts.slice(1)]) {
      this.unfetchedSlots.delete(part.slot);
      this.prefetchedParts.set(part.slot, part);
    }
  }
}

function requireFirstPart([part]: readonly SlotPart[], slot: number): SlotPart {
  if (part?.slot !== slot) throw new Error("a node's reply lacks the requested slot");
  return part;
}
