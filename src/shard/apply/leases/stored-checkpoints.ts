/**
 * Stores the lease checkpoints of a shard, in memory and in the engine. They are records of the state
 * machine that belong to no slot, so writing one changes no revision and waits for no transaction. Raft
 * snapshots include them. Backups do not, because a lease may be renewed after the backup was taken.
 *
 * Invariant: a shard never uses a checkpoint from before another shard could renew the lease. For
 * example, a slot that leaves and returns does not find its earlier checkpoints.
 */
import { stateMachineKey, type Engine, type EngineBatch } from '../../../../storage/index.js';
import { ByteReader, ByteWriter, copyBytes, toMapKey } from '../../../runtime/bytes.js';
import type { Pause } from '../../../runtime/time-slice.js';
import { isPin, pinCoversKey } from '../../../slots/pins.js';
import { slotOf, type Slot } from '../../../slots/slot.js';
import {
  decodeCheckpoint,
  encodeCheckpoint,
  type LeaseCheckpoint,
} from '../../migration/lease-checkpoint.js';
import type { MigrationStep } from '../../migration/migration-step.js';
import { findSlotOfKey, type SlotStates } from '../../migration/slot-lookup.js';
import { isServing, SlotOwnership } from '../../migration/slot-state.js';
import type { CheckpointChange } from '../command.js';
import { readMachineRecords } from '../codecs/machine-records.js';

const namePrefix = 'lease-checkpoint/';

/** Gives access to the slot states of an apply batch, and to its engine batch. */
interface BatchState extends SlotStates {
  readonly batch: EngineBatch;
}

export class StoredCheckpoints {
  private readonly prefix: Uint8Array;
  /** Maps each hash slot to the checkpoints of its keys, including those of its pins. */
  private readonly byHashSlot = new Map<Slot, Map<string, LeaseCheckpoint>>();

  constructor(prefix: Uint8Array) {
    this.prefix = prefix;
  }

  async load(engine: Engine, pause: Pause): Promise<void> {
    this.byHashSlot.clear();
    await readMachineRecords(
      engine,
      stateMachineKey(this.prefix, namePrefix),
      pause,
      (_, stored) => {
        this.remember(decodeCheckpoint(new ByteReader(stored)));
      },
    );
  }

  get(key: Uint8Array): LeaseCheckpoint | undefined {
    return this.byHashSlot.get(slotOf(key))?.get(toMapKey(key));
  }

  *listAll(): Generator<LeaseCheckpoint> {
    for (const checkpoints of this.byHashSlot.values()) yield* checkpoints.values();
  }

  /** Lists the checkpoints of a hash slot and all its pins. `slot` is the hash slot, or one of the pins. */
  listForHashSlot(states: SlotStates, slot: Slot): Iterable<LeaseCheckpoint> {
    const pin = isPin(slot) ? states.slotState(slot).pins[0] : undefined;
    return this.byHashSlot.get(pin === undefined ? slot : slotOf(pin.key))?.values() ?? [];
  }

  /** Stores or clears the lease checkpoints that this shard's leader has proposed. */
  applyChanges(state: BatchState, changes: readonly CheckpointChange[]): void {
    for (const change of changes) {
      if (change.kind === 'clear') this.remove(state, change.key);
      else if (isServing(state.slotState(findSlotOfKey(state, change.key))))
        this.store(state, change);
    }
  }

  /**
   * Stores the checkpoints that the source of a migration has sent. Once their slot is activated, a
   * renewal may have made them stale, so a repeated step is ignored. Yields each key, so that the caller can pause.
   */
  *applyImport(
    state: BatchState,
    { id, checkpoints }: Extract<MigrationStep, { kind: 'checkpoints' }>,
  ): Generator<Uint8Array, void> {
    for (const checkpoint of checkpoints) {
      yield checkpoint.key;
      const { ownership, migration } = state.slotState(findSlotOfKey(state, checkpoint.key));
      if (ownership === SlotOwnership.ready && migration?.id === id) this.store(state, checkpoint);
    }
  }

  /**
   * Removes the checkpoints of a slot's keys, except of those that this shard serves in another slot.
   * A migration calls this when it deletes a copy of the slot, and when it begins to import one. A lease
   * can only return by an import, so it never finds a checkpoint from before it left.
   */
  dropSlot(state: BatchState, slot: Slot): void {
    const { pins } = state.slotState(slot);
    for (const { key } of this.listForHashSlot(state, slot)) {
      // The slot's own list of pins decides which keys it has. `findSlotOfKey` could answer with an old
      // copy of another slot that this shard has not deleted yet.
      const isPinned = pins.some((pin) => pinCoversKey(pin, key));
      const isInSlot = isPin(slot) ? isPinned : !isPinned;
      if (isInSlot && !isServing(state.slotState(findSlotOfKey(state, key))))
        this.remove(state, key);
    }
  }

  private store({ batch }: BatchState, checkpoint: LeaseCheckpoint): void {
    const writer = new ByteWriter();
    encodeCheckpoint(writer, checkpoint);
    batch.put(this.encodeKey(checkpoint.key), writer.finish());
    this.remember(checkpoint);
  }

  private remember({ key, renewal, generation, remainingMs }: LeaseCheckpoint): void {
    const hashSlot = slotOf(key);
    const checkpoints = this.byHashSlot.get(hashSlot) ?? new Map<string, LeaseCheckpoint>();
    checkpoints.set(toMapKey(key), { key: copyBytes(key), renewal, generation, remainingMs });
    this.byHashSlot.set(hashSlot, checkpoints);
  }

  private remove({ batch }: BatchState, key: Uint8Array): void {
    const hashSlot = slotOf(key);
    const checkpoints = this.byHashSlot.get(hashSlot);
    if (checkpoints?.delete(toMapKey(key)) !== true) return;
    if (checkpoints.size === 0) this.byHashSlot.delete(hashSlot);
    batch.delete(this.encodeKey(key));
  }

  private encodeKey(key: Uint8Array): Uint8Array {
    return Buffer.concat([stateMachineKey(this.prefix, namePrefix), key]);
  }
}
