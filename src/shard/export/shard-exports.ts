/** Reads the records that a migration or a pin moves, from a shard's applied state. */
import type { Clock } from '../../runtime/clock.js';
import { timeSlice, type Pause } from '../../runtime/time-slice.js';
import type { PinRule } from '../../slots/pins.js';
import type { Slot } from '../../slots/slot.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import type { ChunkPart } from '../migration/migration-step.js';
import { readPackedChunk, type ScanPosition } from './packed-export.js';
import { readPinTransferPart, type PinTransferPart } from './pin-records.js';
import { notLeadingError } from '../base/shard-errors.js';
import {
  readChangesPart,
  readScanPart,
  type ChunkLimits,
  type ExportSource,
} from './slot-export.js';

export class ShardExports {
  private readonly machine: ShardMachine;
  /** All exports share one time slice, because one chunk is read from many slots. */
  private readonly pause: Pause;
  private readonly getLeadership: () => number;

  /** `getLeadership` returns a number that changes when the replica gains or loses leadership. */
  constructor(machine: ShardMachine, clock: Clock, getLeadership: () => number) {
    this.machine = machine;
    this.pause = timeSlice(clock);
    this.getLeadership = getLeadership;
  }

  /** Reads the next part of a slot's migration scan from the applied state; see `readScanPart`. */
  readScanPart(slot: Slot, cursor: Uint8Array, room: ChunkLimits): Promise<ChunkPart> {
    return readScanPart(this.createSource(slot), cursor, room);
  }

  /** Reads the next part of several slots' scans as one chunk; see `readPackedChunk`. */
  readPackedChunk(
    positions: readonly ScanPosition[],
    room: ChunkLimits,
  ): ReturnType<typeof readPackedChunk> {
    return readPackedChunk(this.machine, positions, room, this.createPause());
  }

  readChangesPart(
    slot: Slot,
    from: { readonly migration: number; readonly after: number },
    room: ChunkLimits,
  ): Promise<ChunkPart | undefined> {
    return readChangesPart(this.createSource(slot), from, room);
  }

  /**
   * Lists the next records to move out of `slot` for a pin, from the applied state; see
   * pin-records.ts.
   */
  readPinTransferPart(
    slot: Slot,
    rule: PinRule,
    cursor: Uint8Array,
    room: ChunkLimits,
  ): Promise<PinTransferPart> {
    return readPinTransferPart(this.createSource(slot), rule, cursor, room);
  }

  private createSource(slot: Slot): ExportSource {
    const { engine, prefix } = this.machine;
    const { instance } = this.machine.slotState(slot);
    return { engine, prefix, slot, instance, pause: this.createPause() };
  }

  private createPause(): Pause {
    const leadership = this.getLeadership();
    return async () => {
      await this.pause();
      // Abort if leadership changed: a snapshot may replace a follower's data, and the export would
      // be incomplete.
      if (this.getLeadership() !== leadership) throw notLeadingError();
    };
  }
}
