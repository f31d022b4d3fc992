/**
 * The lease checkpoints of a shard, in memory and in the engine. They are records of the state machine
 * that belong to no slot. So they change no revision, pass the locks of transactions, and are in Raft
 * snapshots but not in backups, which would outlive the renewals that void them.
 *
 * Invariant (D569): a shard has the checkpoint of a lease only while no other shard can renew it. For
 * example, a slot that leaves and returns does not find its earlier checkpoints.
 */
import { stateMachineKey, type Engine, type EngineBatch } from '../../../../storage/index.js';
import { ByteReader, ByteWriter, copyBytes } from '../../../bytes.js';
import type { Pause } from '../../../observe/time-slice.js';
import { isPin } from '../../../slots/pins.js';
import { slotOf, type Slot } from '../../../slots/slot.js';
import {
  decodeCheckpoint,
  encodeCheckpoint,
  type LeaseCheckpoint,
} from '../../migration/lease-checkpoint.js';
import type { MigrationStep } from '../../migration/migration-step.js';
import { findSlotOfKey, type SlotStates } from '../../migration/slot-lookup.js';
import { isServing, SlotOwnership } from '../../migration/slot-state.js';
import { toMapKey } from '../../values/packed.js';
import type { CheckpointChange } from '../command.js';
import { readMachineRecords } from '../codecs/machine-records.js';

const namePrefix = 'lease-checkpoint/';

/** The slot states of an apply batch, and its writes. */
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

  /** Yields the checkpoints of a hash slot and all its pins. `slot` may be any of those. */
  listAround(states: SlotStates, slot: Slot): Iterable<LeaseCheckpoint> {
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

  /** Stores the checkpoints of a migration's source, unless their slot already takes renewals here. */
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

  /** Called when this shard drops or begins a copy of a slot. Only the leases that it serves keep theirs. */
  dropSlot(state: BatchState, slot: Slot): void {
    for (const { key } of this.listAround(state, slot))
      if (!isServing(state.slotState(findSlotOfKey(state, key)))) this.remove(state, key);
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
