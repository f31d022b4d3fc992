/** What the driver of a migration works with, is told, and tells. */
import type { GroupId } from '../../../raft/index.js';
import type { Slot } from '../../slots/slot.js';
import type { SlotSpan } from '../../slots/slot-spans.js';
import type { MigrationStep } from '../../shard/migration/migration-step.js';
import type { Shard } from '../../shard/shard.js';
import type { SlotState } from '../../shard/migration/slot-state.js';

export type SourceShard = Pick<
  Shard,
  | 'id'
  | 'isLeader'
  | 'leadership'
  | 'nowMs'
  | 'operations'
  | 'slotState'
  | 'slotsInMigration'
  | 'exportScanPart'
  | 'exportChangesPart'
  | 'proposeMigrationStep'
>;

/** What the source needs of the target: steps in its log, and the slots' states behind them. */
export type StepAtTarget = (
  target: GroupId,
  steps: readonly MigrationStep[],
  slots: readonly Slot[],
  timeoutMs: number,
  source: { readonly logTimeMs: number; readonly hasExpiring: boolean },
) => Promise<ReadonlyMap<Slot, SlotState>>;

/** What is wanted of a migration: as the topology says, or what follows from its silence. */
export interface MigrationSpec {
  readonly target: GroupId;
  /** All that are to go. */
  readonly slots: readonly SlotSpan[];
  /**
   * `drop`: end it on both sides, and say so; what was handed over stays so. `settle`: the metadata group
   * knows of its end; only what is left of it here is to be finished or dropped.
   */
  readonly goal: 'go' | 'pause' | 'drop' | 'settle';
  /** Open and not ending, as far as is known: only then it can fail. */
  readonly canFail: boolean;
  readonly bytesPerSecond: number;
  /** Epoch of a slot in the map, which learns of a new owner once that serves the slot. */
  readonly getMapEpoch: (slot: Slot) => number;
  readonly freezeMsMax: number;
  readonly giveUpMs: number;
  /** Changes to slots on their way that are kept while it is paused; it fails beyond. */
  readonly pausedChangesMax: number;
}

/** How far it is; for people. */
export interface MigrationStats {
  /** What it has not handed over yet. */
  readonly slotsLeft: number;
  readonly keysLeft: number;
  readonly bytesLeft: number;
  /** Bytes and records sent since this node drives it. */
  readonly bytes: number;
  readonly records: number;
  /** Changes that the target does not have yet, of the slots at hand. */
  readonly lag: number;
  /** Freeze times of the last handovers in ms, oldest first. */
  readonly freezes: readonly number[];
  /** Reason why the migration makes no progress; empty if it does. */
  readonly stallReason: string;
}
