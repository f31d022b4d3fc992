/**
 * Moves keys from a hash slot into a pin (a dedicated slot for one key or prefix) and back, on the
 * leader of the shard that owns both. The topology supplies the desired state and the shard's slot
 * states supply the progress, so a new leader can resume at any step. All steps stay within one
 * shard; moving a pin to another shard is an ordinary migration.
 */
import { asError, KvError } from '../../runtime/errors.js';
import {
  hashSlotOfPin,
  isPinInTransition,
  findSlotOwner,
  toPinRule,
} from '../../meta/topology/pins.js';
import type { PinRecord } from '../../meta/topology/topology.js';
import type { Cancel } from '../../runtime/clock.js';
import type { Slot } from '../../slots/slot.js';
import type { Shard } from '../../shard/shard.js';
import { isServing, SlotOwnership } from '../../shard/migration/slot-state.js';
import type { MigrationDriversOptions } from './drivers.js';

export type PinnedShard = Pick<
  Shard,
  'id' | 'isLeader' | 'slotState' | 'proposePinStep' | 'exports'
>;

export type PinDriversOptions = Omit<
  MigrationDriversOptions<PinnedShard>,
  'stepAtTarget' | 'readReplicaSlots' | 'requestCheck'
>;

const reconcileIntervalMs = 200;
/**
 * The size limits of one log entry that moves keys. A larger entry would block the Raft log for too
 * long.
 */
const entryLimits = { bytesMax: 256 * 1024, lengthMax: 512 };

export class PinDrivers {
  private readonly options: PinDriversOptions;
  private readonly pinsInProgress = new Set<Slot>();
  /** The last error of each pin, kept so that a recurring error is logged only once. */
  private readonly stallReasons = new Map<Slot, string>();
  private readonly stopTimer: Cancel;
  private closed = false;

  constructor(options: PinDriversOptions) {
    this.options = options;
    this.stopTimer = options.clock.every(reconcileIntervalMs, () => {
      this.reconcile();
    });
  }

  /**
   * Starts moving the keys of each pin that is being created or removed, if this node leads the
   * pin's shard. Called periodically and after each topology change.
   */
  reconcile(): void {
    if (this.closed) return;
    const topology = this.options.topology();
    for (const pin of topology.pins) {
      if (!isPinInTransition(pin) || this.pinsInProgress.has(pin.slot)) continue;
      // A pin's keys can return to their hash slot only within one shard, so skip a pin that must
      // first migrate back to that shard.
      if (findSlotOwner(topology, hashSlotOfPin(pin)) !== pin.shard) continue;
      for (const shard of this.options.shards())
        if (shard.id === pin.shard && shard.isLeader) this.startKeyTransfer(pin, shard);
    }
  }

  close(): void {
    this.closed = true;
    this.stopTimer();
  }

  private startKeyTransfer(pin: PinRecord, shard: PinnedShard): void {
    const { slot } = pin;
    this.pinsInProgress.add(slot);
    const work =
      pin.state === 'pinning'
        ? this.moveKeysIntoPin(pin, shard)
        : this.moveKeysOutOfPin(pin, shard);
    work
      .then(() => {
        this.stallReasons.delete(slot);
      })
      .catch((error: unknown) => {
        // The next reconciliation retries after a KvError, and completed steps are not lost.
        if (error instanceof KvError) this.recordStall(slot, error.message);
        // Errors are expected during shutdown, because the Raft log and the engine are already
        // closed.
        else if (!this.closed) this.options.onFatal(asError(error));
      })
      .finally(() => {
        this.pinsInProgress.delete(slot);
      });
  }

  private recordStall(slot: Slot, message: string): void {
    if (this.stallReasons.get(slot) === message) return;
    this.stallReasons.set(slot, message);
    this.options.log('warn', { pin: slot, message }, 'pin is stalled');
  }

  /**
   * Moves the matching keys into a new pin and reports completion. Every attempt proposes the
   * idempotent `pin` step first. Once that is applied, so are the entries of earlier leaders, and
   * the slot states are current.
   */
  private async moveKeysIntoPin(pin: PinRecord, shard: PinnedShard): Promise<void> {
    const { slot, migration: id } = pin;
    const { key, isPrefix } = toPinRule(pin);
    await shard.proposePinStep({ kind: 'pin', pin: slot, id, key, isPrefix });
    await this.moveKeys(pin, shard, hashSlotOfPin(pin));
    await shard.proposePinStep({ kind: 'pinned', pin: slot, id });
    if (shard.slotState(slot).lastEndedMigration < id) return;
    const nowMs = Math.floor(this.options.clock.wallMs());
    await this.options.proposeMetaCommand({ kind: 'pinFilled', slot, nowMs });
  }

  private async moveKeysOutOfPin(pin: PinRecord, shard: PinnedShard): Promise<void> {
    const { slot } = pin;
    const hashSlot = hashSlotOfPin(pin);
    await shard.proposePinStep({ kind: 'unpin', pin: slot, hashSlot });
    await this.moveKeys(pin, shard, slot);
    await shard.proposePinStep({ kind: 'unpinned', pin: slot, hashSlot });
    const hashSlotState = shard.slotState(hashSlot);
    const isBack =
      isServing(hashSlotState) && hashSlotState.pins.every((each) => each.slot !== slot);
    // An unlisted pin may also be one that the hash slot has never seen, whose keys have not come
    // back. `lastPin`, the newest pin that the hash slot has seen, rules that out.
    if (isBack && hashSlotState.lastPin >= slot)
      await this.options.proposeMetaCommand({ kind: 'pinGone', slot });
  }

  /** Moves the pin's remaining keys out of slot `from`, one log entry at a time. */
  private async moveKeys(pin: PinRecord, shard: PinnedShard, from: Slot): Promise<void> {
    const { slot } = pin;
    const hashSlot = hashSlotOfPin(pin);
    const isBack = pin.state !== 'pinning';
    const wanted = isBack ? SlotOwnership.draining : SlotOwnership.filling;
    for (;;) {
      const { ownership, migration, instance } = shard.slotState(slot);
      const isFinished = ownership !== wanted || migration === undefined || migration.copied;
      if (isFinished || !shard.isLeader || this.closed) return;
      // The slot may change, or another leader may move keys, before this step is applied. That is
      // safe, because the step applies only if the slot's `cursor` and `instance` still match. The
      // step also carries only keys, and their values are read when it is applied.
      const part = await shard.exports.readPinTransferPart(
        from,
        toPinRule(pin),
        migration.cursor,
        entryLimits,
      );
      await shard.proposePinStep({
        kind: 'carry',
        pin: slot,
        hashSlot,
        isUnpinning: isBack,
        instance,
        ...part,
      });
    }
  }
}
