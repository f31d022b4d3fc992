/**
 * Simulates concurrent migration drivers that act on possibly stale state from lagging replicas. A
 * driver may send any step, subject to four rules:
 * - `indexedHandover` only after the target has sealed an equal copy during that freeze.
 * - `activate` only after the source has handed over.
 * - `collect` only after the target serves the slot.
 * - `endImport` only after the source has ended the migration without a handover.
 */
import type { Slot } from '../../../src/slots/slot.js';
import {
  readChangesPart,
  readScanPart,
  type ChunkLimits,
} from '../../../src/shard/export/slot-export.js';
import {
  sourceSteps,
  type ChunkPart,
  type MigrationStep,
  type PackedChunk,
  type SlotStepKind,
  type SlotStepArgs,
} from '../../../src/shard/migration/migration-step.js';
import { readPackedChunk } from '../../../src/shard/export/packed-export.js';
import {
  hasSameTotals,
  SlotOwnership,
  type SlotMigration,
  type SlotState,
} from '../../../src/shard/migration/slot-state.js';
import type { MigrationWorld } from './migration-world.js';
import type { Replica } from './replica.js';
import { emptyStepArgs } from './step-args.js';
import { reportOf } from './two-shards.js';

export interface Plan {
  readonly id: number;
  readonly source: number;
  readonly target: number;
  readonly slots: readonly Slot[];
}

/** States of a slot at source and target, as a driver has seen them. */
export interface Ends {
  readonly source: SlotState;
  readonly target: SlotState;
}

export type StepKind = SlotStepKind | 'chunk';

/** Returns whether the slot belongs to the plan's migration. */
const isIn = ({ id }: Plan, { migration }: Pick<SlotState, 'migration'>): boolean =>
  migration?.id === id;
/** A replica that has not yet applied the start of the export cannot supply its data. */
const isExporting = (plan: Plan, state: SlotState): boolean =>
  isIn(plan, state) && state.ownership !== SlotOwnership.absent;
export const isGiven = (plan: Plan, { source }: Ends): boolean =>
  source.ownership === SlotOwnership.handedOver && isIn(plan, source);
/** Returns whether the source can no longer hand the slot over in this migration. */
export const isOff = (plan: Plan, { source }: Ends): boolean =>
  source.lastEndedMigration >= plan.id && !isGiven(plan, { source, target: source });
const isTaken = (plan: Plan, { source, target }: Ends): boolean =>
  isGiven(plan, { source, target }) &&
  target.lastEndedMigration >= plan.id &&
  target.epoch >= source.epoch;

const isEqualCopy = ({ source, target }: Ends): boolean =>
  source.change === target.change && hasSameTotals(source, target);

/** The steps that leaders propose. A driver mixes them with the earlier forms, which a stored log can hold. */
const indexedKinds: Partial<Record<StepKind, StepKind>> = {
  freeze: 'indexedFreeze',
  handover: 'indexedHandover',
};

/** Returns whether the four driver rules allow a step. */
export function mayBeSaid(kind: StepKind, plan: Plan, ends: Ends): boolean {
  switch (kind) {
    case 'indexedHandover':
      return nextStep(plan, ends) === 'handover' && isEqualCopy(ends);
    case 'activate':
      return isGiven(plan, ends);
    case 'collect':
      return isTaken(plan, ends);
    case 'endImport':
      return isOff(plan, ends);
    case 'importBegin':
      // The starting point of the export is known only after the export has begun.
      return isIn(plan, ends.source);
    default:
      return true;
  }
}

/** Returns the next step that advances a slot's migration, or undefined if it is complete. */
export function nextStep(plan: Plan, ends: Ends): StepKind | undefined {
  const { source, target } = ends;
  if (isTaken(plan, ends)) return 'collect';
  if (isOff(plan, ends)) return target.lastEndedMigration >= plan.id ? undefined : 'endImport';
  if (!isIn(plan, source)) return 'exportBegin';
  if (!isIn(plan, target)) return 'importBegin';
  const { migration } = target;
  if (migration?.copied !== true) return 'chunk';
  if (isGiven(plan, ends)) return 'activate';
  if (migration.through < source.change) return 'chunk';
  if (source.ownership === SlotOwnership.exporting) return 'freeze';
  const isSealed =
    target.ownership === SlotOwnership.ready && migration.logTimeMs === source.migration?.logTimeMs;
  return isSealed ? 'handover' : 'seal';
}

export function termsOf(kind: SlotStepKind, slot: Slot, { source, target }: Ends): SlotStepArgs {
  const bare = { ...emptyStepArgs, slot };
  switch (kind) {
    case 'importBegin':
      return {
        ...bare,
        epoch: source.epoch,
        change: source.migration?.from ?? 0,
        pins: source.pins,
        lastPin: source.lastPin,
      };
    case 'seal':
      return { ...bare, change: source.change, logTimeMs: source.migration?.logTimeMs ?? 0 };
    case 'handover':
      return reportOf(slot, target);
    case 'indexedHandover':
      return { ...reportOf(slot, source), freezeIndex: source.migration?.freezeIndex ?? 0 };
    case 'activate':
      return { ...bare, epoch: source.epoch, change: source.change };
    default:
      return bare;
  }
}

/** The parts of a shard that a driver needs. */
export type DrivenWorld = Pick<MigrationWorld, 'random' | 'shard' | 'lied'>;

const rashKinds: readonly StepKind[] = [
  'exportBegin',
  'importBegin',
  'chunk',
  'freeze',
  'thaw',
  'seal',
  'handover',
  'activate',
  'collect',
  'endExport',
  'endImport',
];

export class Driver {
  private readonly world: DrivenWorld;
  private readonly seen = new Map<string, SlotState>();
  /**
   * The progress of the last chunk sent per slot, so that the next can be sent before it is
   * acknowledged.
   */
  private readonly sent = new Map<string, ChunkPart['progress']>();

  constructor(world: DrivenWorld) {
    this.world = world;
  }

  /** Reads the state from a replica of source and target, or reuses an earlier one. */
  private ends(plan: Plan, slot: Slot): Ends {
    return { source: this.look(plan.source, slot), target: this.look(plan.target, slot) };
  }

  private look(shardId: number, slot: Slot): SlotState {
    const { random } = this.world;
    const name = `${shardId}/${slot}`;
    const known = this.seen.get(name);
    if (known !== undefined && random.chance(0.3)) return known;
    const shard = this.world.shard(shardId);
    const replica = random.chance(0.7) ? shard.first : shard.anyReplica();
    const state = replica.machine.slotState(slot);
    this.seen.set(name, state);
    return state;
  }

  /** Chooses either the next useful step or a random one. Returns undefined if there is none. */
  async say(plan: Plan): Promise<MigrationStep | undefined> {
    const { random } = this.world;
    const all = plan.slots.map((slot) => ({ slot, ends: this.ends(plan, slot) }));
    const one = random.pick(all);
    if (one === undefined) return undefined;
    const next = nextStep(plan, one.ends);
    const hesitates = (next === 'seal' || next === 'handover') && random.chance(0.15);
    const chosen = random.chance(0.15) ? random.pick(rashKinds) : hesitates ? 'thaw' : next;
    if (chosen === undefined) return undefined;
    const kind = random.chance(0.6) ? (indexedKinds[chosen] ?? chosen) : chosen;
    const some = all
      .filter((each) => each === one || random.chance(0.5))
      .filter(({ ends }) => mayBeSaid(kind, plan, ends));
    if (some.length === 0) return undefined;
    const peer = sourceSteps.has(kind) ? plan.target : plan.source;
    if (kind !== 'chunk') {
      const slots = some.map(({ slot, ends }) => this.told(termsOf(kind, slot, ends), kind));
      return { kind, id: plan.id, peer, slots };
    }
    const packed = random.chance(0.5) ? await this.readPacked(plan, some) : undefined;
    if (packed !== undefined) return { kind: 'packedChunk', id: plan.id, peer, ...packed };
    const parts: ChunkPart[] = [];
    for (const { slot, ends } of some) {
      const part = await this.part(plan, slot, ends);
      if (part !== undefined) parts.push(part);
    }
    return parts.length === 0 ? undefined : { kind, id: plan.id, peer, parts };
  }

  /** Occasionally corrupts a step's arguments, but never so that an incomplete copy is accepted. */
  private told(terms: SlotStepArgs, kind: SlotStepKind): SlotStepArgs {
    const { world } = this;
    if (!world.lied || kind === 'activate' || !world.random.chance(0.1)) return terms;
    const lie = kind === 'handover' || kind === 'indexedHandover' ? 0 : world.random.integer(-1, 1);
    return {
      ...terms,
      change: Math.max(0, terms.change + lie),
      keys: Math.max(0, terms.keys + world.random.integer(-1, 1)),
      checksum: terms.checksum + world.random.integer(0, 1),
    };
  }

  /** Reads a packed chunk that continues the unfinished scans, or one that may overtake another. */
  private async readPacked(
    plan: Plan,
    slots: readonly { readonly slot: Slot; readonly ends: Ends }[],
  ): Promise<PackedChunk | undefined> {
    const { random } = this.world;
    const shard = this.world.shard(plan.source);
    const { machine } = random.chance(0.7) ? shard.first : shard.anyReplica();
    const positions = slots
      .filter(({ slot }) => isExporting(plan, machine.slotState(slot)))
      .map(({ slot, ends }) => ({ slot, ...this.choosePosition(plan, slot, ends) }))
      .filter(({ copied }) => !copied)
      .toSorted((a, b) => a.slot - b.slot);
    if (positions.length === 0) return undefined;
    const room = { bytesMax: random.integer(1, 600), lengthMax: random.integer(1, 12) };
    const { parts, records } = await readPackedChunk(machine, positions, room);
    for (const part of parts) this.sent.set(`${plan.id}/${part.slot}`, { kind: 'scan', ...part });
    return { parts, records };
  }

  /** Returns the target's progress, or sometimes that after a chunk that is still in transit. */
  private choosePosition(plan: Plan, slot: Slot, ends: Ends): Position {
    const wanted = positionOf(plan, ends.target);
    const sent = this.sent.get(`${plan.id}/${slot}`);
    return sent !== undefined && this.world.random.chance(0.3) ? behind(sent, wanted) : wanted;
  }

  /**
   * Reads the next chunk that the target needs, while the source replica keeps applying entries.
   */
  private async part(plan: Plan, slot: Slot, ends: Ends): Promise<ChunkPart | undefined> {
    const { random } = this.world;
    const shard = this.world.shard(plan.source);
    const replica = random.chance(0.7) ? shard.first : shard.anyReplica();
    if (!isExporting(plan, replica.machine.slotState(slot))) return undefined;
    const name = `${plan.id}/${slot}`;
    const next = this.choosePosition(plan, slot, ends);
    // Changed records may be sent before the initial copy is complete.
    const from = random.chance(0.15) ? { ...next, copied: true } : next;
    const reading = nextPart(replica, plan, slot, from, {
      bytesMax: random.integer(1, 300),
      lengthMax: random.integer(1, 8),
    });
    if (replica !== shard.first) await shard.advance(replica, random.integer(0, 5));
    const part = await reading;
    if (part !== undefined) this.sent.set(name, part.progress);
    if (part === undefined || !this.world.lied || !random.chance(0.2)) return part;
    return { ...part, records: part.records.slice(1) };
  }
}

/** The progress of a slot's copy. */
type Position = Pick<SlotMigration, 'copied' | 'cursor' | 'through'>;

/** Returns the progress of the target's copy. */
export function positionOf(plan: Plan, { migration }: SlotState): Position {
  const nowhere = { copied: false, cursor: new Uint8Array(), through: 0 };
  return migration?.id === plan.id ? migration : nowhere;
}

/** Returns the progress after this chunk. */
function behind(progress: ChunkPart['progress'], before: Position): Position {
  return progress.kind === 'changes'
    ? { ...before, copied: true, through: progress.through }
    : { ...before, copied: progress.end, cursor: progress.next };
}

/** Reads the next chunk from a replica of the source. */
export function nextPart(
  { engine, prefix, machine }: Replica,
  plan: Plan,
  slot: Slot,
  { copied, cursor, through }: Position,
  room: ChunkLimits,
): Promise<ChunkPart | undefined> {
  const at = { engine, prefix, slot, instance: machine.slotState(slot).instance };
  return copied
    ? readChangesPart(at, { migration: plan.id, after: through }, room)
    : readScanPart(at, cursor, room);
}
