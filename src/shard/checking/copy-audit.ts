/**
 * Checks the slots that a snapshot or a backup copies against their stored checksums.
 *
 * Invariant: from level 8, a copy contradicts the checksums only if no replica is intact. For
 * example, a leader with one wrong value sends no end of its snapshot, and requests a check. That check
 * takes it out of service, and the next leader sends the snapshot.
 */
import {
  createSnapshotStream,
  decodeSlotKey,
  packedChunkBytes,
  readSnapshotChunk,
  replicaPrefixBytes,
  type KeyRange,
  type Pair,
  type ScanTask,
  type SnapshotStream,
} from '../../../storage/index.js';
import type { Log } from '../../observe/log.js';
import { formatNames } from '../../overview/format.js';
import { notAppliedError } from '../../runtime/errors.js';
import { pinSlotMax, type Slot } from '../../slots/slot.js';
import { addToTotals, type SlotTotals, type Totals } from '../apply/codecs/slot-totals.js';
import type { ShardMachine } from '../apply/shard-machine.js';

/** Resolves if a copy may go on although these slots contradict their checksums. Rejects with KvError. */
export type MismatchHandler = (slots: readonly number[]) => Promise<void>;

export class CopyAudit {
  /** Resolves with true if no intact replica could send the copy instead. The node sets this function. */
  isBeyondRepair: () => Promise<boolean> = () => Promise.resolve(false);
  private readonly machine: ShardMachine;
  private readonly log: Log;

  constructor({ machine, log }: { readonly machine: ShardMachine; readonly log: Log }) {
    this.machine = machine;
    this.log = log;
    machine.openSnapshotStream = () => this.openSnapshotStream();
  }

  /** Creates the handler of one copy, which decides only once. */
  createHandler(): MismatchHandler {
    let decision: Promise<void> | undefined;
    return (slots) => (decision ??= this.decide(slots));
  }

  private async decide(slots: readonly number[]): Promise<void> {
    if (await this.isBeyondRepair()) {
      this.log('error', { slots }, 'copying damaged records, because no intact replica is known');
      return;
    }
    this.machine.onMismatch(slots as readonly Slot[]);
    throw notAppliedError(
      'KV_DAMAGED',
      `the records of ${formatNames('slot', slots)} do not match their checksum: a check has been requested`,
    );
  }

  private async openSnapshotStream(): Promise<SnapshotStream> {
    const { engine, range } = this.machine;
    let totals: readonly SlotTotals[] | undefined = this.machine.listSlotTotals();
    const scan = await engine.openScan(range);
    const handleMismatch = this.createHandler();
    return createSnapshotStream(scan, async () => {
      const { chunk, damagedSlots } = await scan.run(readAuditedChunk, { range, totals });
      totals = undefined;
      if (damagedSlots.length > 0) await handleMismatch(damagedSlots);
      return chunk;
    });
  }
}

/** Adds up the records of a replica, which must arrive in key order, one slot after the other. */
class SlotSums {
  damagedSlots: number[] = [];
  private readonly unseen: Map<number, SlotTotals>;
  private open: { readonly stored: SlotTotals; readonly found: Totals } | undefined;

  constructor(totals: readonly SlotTotals[]) {
    this.unseen = new Map(totals.map((each) => [each.slot, each]));
  }

  add({ key, value }: Pair): void {
    const slot = ((key[replicaPrefixBytes] ?? 0) << 8) | (key[replicaPrefixBytes + 1] ?? 0);
    if (slot > pinSlotMax) return;
    const { stored, found } = this.open?.stored.slot === slot ? this.open : this.openSlot(slot);
    try {
      const record = decodeSlotKey(key);
      if (record.instance === stored.instance) addToTotals(found, record, value);
    } catch (error) {
      if (!(error instanceof RangeError)) throw error;
      found.keys = Number.NaN;
    }
  }

  /** Compares the last slot, and those that have had no record. */
  finish(): void {
    for (const slot of this.unseen.keys()) this.openSlot(slot);
    this.closeSlot();
  }

  private openSlot(slot: number): NonNullable<SlotSums['open']> {
    this.closeSlot();
    const stored = this.unseen.get(slot) ?? { slot, instance: 0, keys: 0, checksum: 0 };
    this.unseen.delete(slot);
    return (this.open = { stored, found: { keys: 0, checksum: 0 } });
  }

  private closeSlot(): void {
    if (this.open === undefined) return;
    const { stored, found } = this.open;
    if (found.keys !== stored.keys || found.checksum !== stored.checksum)
      this.damagedSlots.push(stored.slot);
    this.open = undefined;
  }
}

interface ChunkRequest {
  readonly range: KeyRange;
  /** The stored totals are large, so only the first step receives them. */
  readonly totals: readonly SlotTotals[] | undefined;
}

interface AuditedChunk {
  readonly chunk: Uint8Array;
  /** The slots that this step has found to contradict their totals. */
  readonly damagedSlots: readonly number[];
}

export const readAuditedChunk: ScanTask<ChunkRequest, AuditedChunk> = {
  module: import.meta.url,
  name: 'readAuditedChunk',
  start: (reader) => {
    let sums = new SlotSums([]);
    const readChunk = readSnapshotChunk.start({
      *read(range) {
        for (const pair of reader.read(range)) {
          sums.add(pair);
          yield pair;
        }
        // A full chunk leaves the loop early, so this line is reached only at the end of the state.
        sums.finish();
      },
    });
    return ({ range, totals }) => {
      if (totals !== undefined) sums = new SlotSums(totals);
      const chunk = readChunk({ range, chunkBytes: packedChunkBytes });
      return { chunk, damagedSlots: sums.damagedSlots.splice(0) };
    };
  },
};
