/**
 * Brings keys into pins and back into their hash slots, on the node that leads the shard which has both.
 * What is wanted is in the topology; how far it is, in the shard's state: the next leader continues at any
 * step. Driven from here are only steps of this one shard; a pin's way to another is a migration.
 */
import { KvError } from '../../errors.js';
import type { MetaCommand } from '../../meta/commands.js';
import { hashSlotOfPin, isPinInTransition, findSlotOwner, toPinRule } from '../../meta/pins.js';
import type { PinRecord, Topology } from '../../meta/topology.js';
import type { Cancel, Clock } from '../../observe/clock.js';
import type { Log } from '../../observe/log.js';
import type { Slot } from '../../slots/slot.js';
import type { Shard } from '../../shard/shard.js';
import { isServing, SlotOwnership } from '../../shard/migration/slot-state.js';

export type PinnedShard = Pick<
  Shard,
  'id' | 'isLeader' | 'slotState' | 'proposePinStep' | 'readPinTransferPart'
>;

export interface PinDriversOptions {
  readonly clock: Clock;
  readonly log: Log;
  readonly topology: () => Topology;
  /** Shards of this node. */
  readonly shards: () => Iterable<PinnedShard>;
  readonly proposeMetaCommand: (command: MetaCommand) => Promise<void>;
  readonly onFatal: (error: Error) => void;
}

const reconcileIntervalMs = 200;
/** Limits of one entry: a larger one would hold the log for too long. */
const entryLimits = { bytesMax: 256 * 1024, lengthMax: 512 };

export class PinDrivers {
  private readonly options: PinDriversOptions;
  private readonly activePins = new Set<Slot>();
  /** What stood in the way of a pin last, so that it is logged once. */
  private readonly stallReasons = new Map<Slot, string>();
  private readonly stopTimer: Cancel;
  private closed = false;

  constructor(options: PinDriversOptions) {
    this.options = options;
    this.stopTimer = options.clock.every(reconcileIntervalMs, () => {
      this.reconcile();
    });
  }

  /** The topology has changed. */
  reconcile(): void {
    if (this.closed) return;
    const topology = this.options.topology();
    for (const pin of topology.pins) {
      if (!isPinInTransition(pin) || this.activePins.has(pin.slot)) continue;
      // On its way to the shard of its hash slot it is a migration's.
      if (findSlotOwner(topology, hashSlotOfPin(pin)) !== pin.shard) continue;
      for (const shard of this.options.shards())
        if (shard.id === pin.shard && shard.isLeader) this.start(pin, shard);
    }
  }

  close(): void {
    this.closed = true;
    this.stopTimer();
  }

  private start(pin: PinRecord, shard: PinnedShard): void {
    const { slot } = pin;
    this.activePins.add(slot);
    const work = pin.state === 'pinning' ? this.fillPin(pin, shard) : this.drainPin(pin, shard);
    work
      .then(() => {
        this.stallReasons.delete(slot);
      })
      .catch((error: unknown) => {
        // Begun anew with the next look; what was done stays done.
        if (error instanceof KvError) this.recordStall(slot, error.message);
        // What is under way while the node stops finds log and engine closed.
        else if (!this.closed)
          this.options.onFatal(error instanceof Error ? error : new Error(String(error)));
      })
      .finally(() => {
        this.activePins.delete(slot);
      });
  }

  private recordStall(slot: Slot, message: string): void {
    if (this.stallReasons.get(slot) === message) return;
    this.stallReasons.set(slot, message);
    this.options.log('warn', { pin: slot, message }, 'a pin waits');
  }

  /**
   * The first step is said again each time: what this leader logs is applied behind all that the log held
   * when it was elected, so that the states are known then.
   */
  private async fillPin(pin: PinRecord, shard: PinnedShard): Promise<void> {
    const { slot, migration: id } = pin;
    const { key, isPrefix } = toPinRule(pin);
    await shard.proposePinStep({ kind: 'pin', pin: slot, id, key, isPrefix });
    await this.moveKeys(pin, shard, hashSlotOfPin(pin));
    await shard.proposePinStep({ kind: 'pinned', pin: slot, id });
    if (shard.slotState(slot).lastEndedMigration < id) return;
    const nowMs = Math.floor(this.options.clock.wallMs());
    await this.options.proposeMetaCommand({ kind: 'pinFilled', slot, nowMs });
  }

  private async drainPin(pin: PinRecord, shard: PinnedShard): Promise<void> {
    const { slot } = pin;
    const hashSlot = hashSlotOfPin(pin);
    await shard.proposePinStep({ kind: 'unpin', pin: slot, hashSlot });
    await this.moveKeys(pin, shard, slot);
    await shard.proposePinStep({ kind: 'unpinned', pin: slot, hashSlot });
    const hashSlotState = shard.slotState(hashSlot);
    const isBack =
      isServing(hashSlotState) && hashSlotState.pins.every((each) => each.slot !== slot);
    // Nothing has come back to a hash slot that does not know the pin yet.
    if (isBack && hashSlotState.lastPin >= slot)
      await this.options.proposeMetaCommand({ kind: 'pinGone', slot });
  }

  /** What is left, piece by piece, out of the slot that the keys are to leave. */
  private async moveKeys(pin: PinRecord, shard: PinnedShard, from: Slot): Promise<void> {
    const { slot } = pin;
    const hashSlot = hashSlotOfPin(pin);
    const isBack = pin.state !== 'pinning';
    const wanted = isBack ? SlotOwnership.draining : SlotOwnership.filling;
    for (;;) {
      const { ownership, migration, instance } = shard.slotState(slot);
      const isFinished = ownership !== wanted || migration === undefined || migration.copied;
      if (isFinished || !shard.isLeader || this.closed) return;
      // The slot may change meanwhile, or another leader be faster: a piece counts only where the one
      // before has ended, in this very instance, and names keys whose records are taken at apply.
      const part = await shard.readPinTransferPart(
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
