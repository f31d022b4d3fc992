/** A single-replica source and target shard, with helpers that apply migration steps to them. */
import type { Engine } from '../../../storage/index.js';
import { encodeMigrationStep } from '../../../src/shard/apply/codecs/command-codec.js';
import type { CommandResult } from '../../../src/shard/apply/command.js';
import {
  toEmptyStepArgs,
  type ChunkPart,
  type MigrationStep,
  type SlotStepKind,
  type SlotStepArgs,
} from '../../../src/shard/migration/migration-step.js';
import { ShardMachine } from '../../../src/shard/apply/shard-machine.js';
import { readChangesPart, readScanPart } from '../../../src/shard/export/slot-export.js';
import type { SlotState } from '../../../src/shard/migration/slot-state.js';
import type { Slot } from '../../../src/slots/slot.js';
import type { HistoryRing } from '../../../src/shard/history/history-ring.js';
import { Replica, WholeShard } from './replica.js';
import { emptyStepArgs } from './step-args.js';

export const sourceShard = 1;
export const targetShard = 2;

/** Describes the target's copy of a slot for a handover. */
export function reportOf(
  slot: Slot,
  { change, keys, checksum: sum, migration }: SlotState,
): SlotStepArgs {
  return {
    ...emptyStepArgs,
    slot,
    change,
    keys,
    checksum: sum,
    logTimeMs: migration?.logTimeMs ?? 0,
  };
}

type StepResult = CommandResult & Pick<Replica, 'mismatchedSlots'>;

/** State machine of a shard that starts without slots. */
export class EmptyShard extends ShardMachine {
  protected override initialSlots = [];
}

export class TwoShards {
  readonly source: Replica;
  readonly target: Replica;
  readonly slots: readonly Slot[];
  id = 1;

  /** `engine` is used by the source shard. */
  constructor(slots: readonly Slot[], engine?: Engine, targetEngine?: Engine, ring?: HistoryRing) {
    this.slots = slots;
    this.source = Replica.fresh(engine, 1, (...at) => new WholeShard(...at, undefined, ring));
    this.target = Replica.fresh(targetEngine, 2, (...at) => new EmptyShard(...at, undefined, ring));
  }

  stateAt(replica: Replica, slot = this.slots[0] ?? (0 as Slot)): SlotState {
    return replica.machine.slotState(slot);
  }

  async step(replica: Replica, step: MigrationStep, logTimeMs = 1000): Promise<StepResult> {
    const [result] = await replica.apply([encodeMigrationStep(step, logTimeMs)]);
    if (result === undefined) throw new Error('a step without a result');
    return { ...result, mismatchedSlots: replica.mismatchedSlots };
  }

  private peerOf(replica: Replica): number {
    return replica === this.source ? targetShard : sourceShard;
  }

  /** Applies a step whose only arguments are its slots. */
  say(replica: Replica, kind: SlotStepKind, slots = this.slots): Promise<StepResult> {
    return this.tell(replica, kind, toEmptyStepArgs(slots));
  }

  tell(replica: Replica, kind: SlotStepKind, slots: readonly SlotStepArgs[]): Promise<StepResult> {
    return this.step(replica, { kind, id: this.id, peer: this.peerOf(replica), slots });
  }

  chunk(parts: readonly ChunkPart[]): Promise<StepResult> {
    return this.step(this.target, { kind: 'chunk', id: this.id, peer: sourceShard, parts });
  }

  async begin(): Promise<void> {
    await this.say(this.source, 'exportBegin');
    await this.tell(
      this.target,
      'importBegin',
      this.slots.map((slot) => {
        const { epoch, migration, pins, lastPin } = this.stateAt(this.source, slot);
        return { ...emptyStepArgs, slot, epoch, change: migration?.from ?? 0, pins, lastPin };
      }),
    );
  }

  /** Reads the next chunk that the target needs, or returns undefined if its copy is complete. */
  async nextPart(slot: Slot, bytesMax = 200): Promise<ChunkPart | undefined> {
    const { engine, prefix, machine } = this.source;
    const { instance } = machine.slotState(slot);
    const at = { engine, prefix, slot, instance };
    const { migration } = this.stateAt(this.target, slot);
    const room = { bytesMax, lengthMax: 1000 };
    if (migration === undefined) return undefined;
    return migration.copied
      ? readChangesPart(at, { migration: this.id, after: migration.through }, room)
      : readScanPart(at, migration.cursor, room);
  }

  /** Copies until the target has everything of the slot. */
  async copy(slot: Slot, bytesMax = 200): Promise<void> {
    for (let n = 0; n < 10_000; n++) {
      const part = await this.nextPart(slot, bytesMax);
      if (part === undefined) return;
      await this.chunk([part]);
    }
    throw new Error('the copy does not come to an end');
  }

  async copyAll(bytesMax = 200): Promise<void> {
    for (const slot of this.slots) await this.copy(slot, bytesMax);
  }

  freeze(logTimeMs: number): Promise<StepResult> {
    const slots = toEmptyStepArgs(this.slots);
    const step = { kind: 'freeze', id: this.id, peer: targetShard, slots } as const;
    return this.step(this.source, step, logTimeMs);
  }

  async seal(): Promise<void> {
    await this.tell(
      this.target,
      'seal',
      this.slots.map((slot) => {
        const { change, migration } = this.stateAt(this.source, slot);
        return { ...emptyStepArgs, slot, change, logTimeMs: migration?.logTimeMs ?? 0 };
      }),
    );
  }

  /** Hands the slots over with the target's report. */
  handover(): Promise<StepResult> {
    return this.tell(
      this.source,
      'handover',
      this.slots.map((slot) => reportOf(slot, this.stateAt(this.target, slot))),
    );
  }

  async activate(): Promise<void> {
    await this.tell(
      this.target,
      'activate',
      this.slots.map((slot) => {
        const { change, epoch } = this.stateAt(this.source, slot);
        return { ...emptyStepArgs, slot, change, epoch };
      }),
    );
  }

  /** Runs a whole migration without interruption. */
  async migrate(): Promise<void> {
    await this.begin();
    await this.copyAll();
    await this.say(this.source, 'freeze');
    await this.copyAll();
    await this.seal();
    await this.handover();
    await this.activate();
    await this.say(this.source, 'collect');
  }
}
