/**
 * Reads slots, with prefetching, from the engine snapshot that a shard leader has opened for a
 * backup.
 */
import type { ReadViewReply, SlotPart } from '../../proto/backup-messages.js';

/**
 * The maximum number of slots in one request. Each takes about 50 microseconds on the node, which
 * blocks its other requests.
 */
const aheadMax = 64;

export type ReadParts = (slots: readonly number[], after: Uint8Array) => Promise<ReadViewReply>;

/**
 * Fetches each slot once, even though several backup writers read slots from the snapshot
 * concurrently.
 */
export class ViewReader {
  /** The slots that have not been fetched yet, in the order in which they will be read. */
  private readonly unfetched: Set<number>;
  private readonly read: ReadParts;
  /** The prefetched first part of each slot, by slot number. */
  private readonly ahead = new Map<number, SlotPart>();
  /**
   * The prefetch request in flight. Only its reply shows how many slots it covered, so the next
   * request waits for it.
   */
  private fetching: Promise<void> | undefined;

  constructor(slots: readonly number[], read: ReadParts) {
    this.unfetched = new Set(slots);
    this.read = read;
  }

  skip(slot: number): void {
    this.unfetched.delete(slot);
  }

  async *pieces(slot: number): AsyncGenerator<Uint8Array, void, void> {
    for (let part = await this.first(slot); ; part = await this.next(part)) {
      if (part.records.byteLength > 0) yield part.records;
      if (part.end) return;
    }
  }

  private async next({ slot, next }: SlotPart): Promise<SlotPart> {
    const { parts } = await this.read([slot], next);
    return partOf(parts, slot);
  }

  private async first(slot: number): Promise<SlotPart> {
    for (;;) {
      const part = this.ahead.get(slot);
      this.ahead.delete(slot);
      if (part !== undefined) return part;
      this.fetching ??= this.fetchFrom(slot).finally(() => {
        this.fetching = undefined;
      });
      await this.fetching;
    }
  }

  private async fetchFrom(slot: number): Promise<void> {
    const asked = [slot];
    for (const each of this.unfetched) if (each > slot && asked.push(each) === aheadMax) break;
    const { parts } = await this.read(asked, new Uint8Array());
    for (const part of [partOf(parts, slot), ...parts.slice(1)]) {
      this.unfetched.delete(part.slot);
      this.ahead.set(part.slot, part);
    }
  }
}

function partOf([part]: readonly SlotPart[], slot: number): SlotPart {
  if (part?.slot !== slot) throw new Error("a node's reply lacks the requested slot");
  return part;
}
