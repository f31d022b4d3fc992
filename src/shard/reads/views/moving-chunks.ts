/**
 * Finds the chunks of an expanded string that is moving between a hash slot and a pin. The chunks move
 * first, over several log entries, and the value record follows (apply-pin.ts).
 *
 * Invariant: a view joins all chunks of such a string. For example, while a bitmap is being
 * pinned, its value record and its last chunks are in the hash slot, and its first chunks are in the pin.
 */
import {
  KeyKind,
  slotKey,
  type EngineSnapshot,
  type SlotInstance,
} from '../../../../storage/index.js';
import { pinCoversKey, type PinRule } from '../../../slots/pins.js';
import { slotOf } from '../../../slots/slot.js';
import type { ShardMachine } from '../../apply/shard-machine.js';
import { isInPinTransfer, SlotOwnership } from '../../migration/slot-state.js';
import type { RecordOrigin } from '../joined-reads.js';

interface Transfer {
  readonly pin: PinRule;
  readonly target: SlotInstance;
}

export class MovingChunks {
  private readonly prefix: Uint8Array;
  private readonly transfers: readonly Transfer[];
  private readonly snapshot: EngineSnapshot | undefined;

  /** Captures the replica's state, so it must be called in the same turn in which the view's records are opened. */
  constructor(machine: ShardMachine, pins: readonly PinRule[]) {
    const { live } = machine;
    this.prefix = machine.prefix;
    this.transfers = pins.flatMap((pin) => {
      const state = live.slotState(pin.slot);
      if (!isInPinTransfer(state)) return [];
      const slot = state.ownership === SlotOwnership.filling ? pin.slot : slotOf(pin.key);
      return { pin, target: { slot, instance: live.slotState(slot).instance } };
    });
    this.snapshot =
      this.transfers.length === 0 ? undefined : machine.engine.openSnapshot(machine.range);
  }

  /** Returns `origin`, with a way to read the chunks that have left its slot if `key` is moving. */
  extendOrigin(key: Uint8Array, origin: RecordOrigin): RecordOrigin {
    const target = this.transfers.find(({ pin }) => pinCoversKey(pin, key))?.target;
    if (target === undefined) return origin;
    const readMovedChunk = (chunkKey: Uint8Array): Uint8Array | undefined =>
      this.snapshot?.get(slotKey(this.prefix, target, KeyKind.element, chunkKey));
    return { ...origin, readMovedChunk };
  }

  close(): void {
    this.snapshot?.close();
  }
}
