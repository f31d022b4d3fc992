/**
 * Plans the prefetch for a batch of commands, so that one engine read can load its records. The
 * plan must include every record that the batch may read. For example, a put with a session needs
 * its value and its session record, in the key's hash slot and in each pin of that slot.
 *
 * The plan of a vote also includes the records that its finish will replace. A finish cannot be
 * refused, so a bad block among them must fail the vote.
 */
import { KeyKind } from '../../../storage/index.js';
import { isPin } from '../../slots/pins.js';
import { noKey, slotOf, type Slot } from '../../slots/slot.js';
import type { RecordKind } from '../migration/change-index.js';
import type { MigrationStep } from '../migration/migration-step.js';
import { findSlotOfKey, type SlotStates } from '../migration/slot-lookup.js';
import { collectionIdBytes } from '../values/element-codec.js';
import { findReceiptKey, isOnePhase, listWriteKeys } from './commands/write-slot.js';
import type { Command } from './codecs/command-codec.js';
import type { Write } from './command.js';
import type { RecordId } from './state/overlay.js';
import type { OptimisticCommit } from './commands/optimistic-commit.js';
import type { Locks } from './transactions/lock-table.js';
import { formatRoundId, type Part } from './transactions/part.js';
import { listReadRecords, listWrittenRecords } from './transactions/part-applier.js';
import { getTombstoneId } from './state/working-state.js';

const keyKindByDueKind = {
  key: KeyKind.value,
  lease: KeyKind.value,
  fields: KeyKind.value,
  session: KeyKind.session,
  garbage: KeyKind.garbage,
  element: KeyKind.element,
} as const;

export class PrefetchPlanner {
  /** The slot states before the batch. */
  private readonly states: SlotStates;
  /**
   * The instance numbers of the slot copies that the batch may create on this shard. Undefined if
   * the batch has no migration or pin steps.
   */
  private readonly newInstancesBySlot: Map<Slot, number[]> | undefined;
  private readonly newPins: NewPin[] = [];
  private recordIds: RecordId[] = [];

  /** The locks before the batch. */
  private readonly locks: Locks;
  /** The parts that the batch may prepare, by round. Their finish may follow in the same batch. */
  private readonly newParts: Map<string, readonly Part[]> | undefined;

  constructor(states: SlotStates, locks: Locks, batch: readonly Command[]) {
    this.states = states;
    this.locks = locks;
    for (const command of batch) {
      if (command.kind === 'prepare')
        for (const { round, parts } of command.prepares) {
          const id = formatRoundId(round);
          this.newParts ??= new Map();
          this.newParts.set(id, [...(this.newParts.get(id) ?? []), ...parts]);
        }
      if (command.kind !== 'pin' && command.kind !== 'step') continue;
      this.newInstancesBySlot ??= new Map();
      for (const [slot, instance] of listNewInstances(command))
        this.newInstancesBySlot.set(slot, [...(this.newInstancesBySlot.get(slot) ?? []), instance]);
      this.newPins.push(...listNewPins(command));
    }
  }

  /** Lists the records needed by `commands`, which are the whole batch or a part of it. */
  listRecords(commands: readonly Command[]): readonly RecordId[] {
    this.recordIds = [];
    for (const command of commands) this.addCommand(command);
    return this.recordIds;
  }

  /**
   * Returns true for a session record of a slot that has never had an expiry entry, since every
   * session record has one. Most slots qualify if all clients use the session buffer.
   */
  isKnownAbsent({ slot, kind }: Pick<RecordId, 'slot' | 'kind'>): boolean {
    // A step may import records, which the states before the batch do not show.
    if (kind !== KeyKind.session || this.newInstancesBySlot !== undefined) return false;
    return !this.states.slotState(slot as Slot).expiring;
  }

  private addCommand(command: Command): void {
    if (command.kind === 'writes') {
      for (const write of command.writes) this.addWrite(write);
    } else if (command.kind === 'runs') {
      for (const commit of command.commits) this.addCommit(commit);
    } else if (command.kind === 'prepare') {
      for (const { parts } of command.prepares) this.addWholeParts(parts);
    } else if (command.kind === 'commit') {
      this.addWholeParts(command.commit.parts);
    } else if (command.kind === 'finish') {
      for (const { round, decision } of command.finishes) {
        if (decision === 'aborted') continue;
        this.addParts(this.locks.find(round)?.parts ?? [], listWrittenRecords);
        this.addParts(this.newParts?.get(formatRoundId(round)) ?? [], listWrittenRecords);
      }
    } else if (command.kind === 'stage' && command.stage.step.kind === 'piece') {
      this.addParts(command.stage.step.piece.parts, listWrittenRecords);
    } else if (command.kind === 'finishPiece') {
      this.addParts(command.piece?.parts ?? [], listWrittenRecords);
    } else if (command.kind === 'pin' && command.step.kind === 'carry') {
      const { pin, hashSlot, instance, records } = command.step;
      for (const { kind, key } of records) {
        this.addRecordId(hashSlot, kind, key);
        this.recordIds.push({ slot: pin, instance, kind, key });
      }
    } else if (command.kind === 'expire') {
      for (const { slot, kind, key } of command.due) {
        this.addRecordId(slot as Slot, keyKindByDueKind[kind], key);
        if (kind === 'element')
          this.addRecordId(slot as Slot, KeyKind.garbage, key.subarray(0, collectionIdBytes));
      }
    } else if (command.kind === 'step') this.addStep(command.step);
  }

  private addStep(step: MigrationStep): void {
    if (step.kind === 'replay') {
      for (const { slot, records } of step.parts)
        for (const { kind, key } of records) this.addRecordId(slot, kind, key);
    } else if (step.kind === 'chunk') {
      const { id: instance, parts } = step;
      for (const { slot, records } of parts)
        for (const { kind, key } of records)
          this.recordIds.push(
            { slot, instance, kind, key },
            getTombstoneId({ slot, instance }, kind, key),
          );
    }
  }

  private addWrite({ operation, session }: Write): void {
    const keys = listWriteKeys(operation);
    for (const key of keys)
      for (const slot of this.listCandidateSlots(key)) {
        this.addRecordId(slot, KeyKind.value, key);
        if (session !== undefined && key === keys[0])
          this.addRecordId(slot, KeyKind.session, session.clientId);
      }
    if (!isOnePhase(operation) || operation.receipt === undefined) return;
    for (const slot of this.listCandidateSlots(findReceiptKey(operation, operation.receipt)))
      this.addRecordId(slot, KeyKind.session, operation.receipt.sessionId);
  }

  private addCommit({ readSet, writeSet, receipts = [] }: OptimisticCommit): void {
    for (const { key } of readSet)
      for (const slot of this.listCandidateSlots(key)) this.addRecordId(slot, KeyKind.value, key);
    const first = readSet[0]?.key ?? noKey;
    for (const { sessionId } of receipts)
      for (const slot of this.listCandidateSlots(first))
        this.addRecordId(slot, KeyKind.session, sessionId);
    const elements = writeSet.filter(({ kind }) => kind === 'put' || kind === 'take');
    if (elements.length === 0) return;
    // Use the key's exact slot when possible. Loading every element from every candidate slot could
    // mean thousands of elements times thousands of slots.
    const arePinsFixed = this.newInstancesBySlot === undefined;
    for (const slot of arePinsFixed
      ? [findSlotOfKey(this.states, first)]
      : this.listCandidateSlots(first))
      for (const { key } of elements) this.addRecordId(slot, KeyKind.element, key);
  }

  private addWholeParts(parts: readonly Part[]): void {
    this.addParts(parts, listReadRecords);
    this.addParts(parts, listWrittenRecords);
  }

  private addParts(parts: readonly Part[], listRecords: typeof listReadRecords): void {
    for (const part of parts)
      for (const { kind, key } of listRecords(part)) this.addRecordId(part.slot, kind, key);
  }

  private addRecordId(slot: Slot, kind: RecordKind, key: Uint8Array): void {
    if (this.isKnownAbsent({ slot, kind })) return;
    this.recordIds.push({ slot, instance: this.states.slotState(slot).instance, kind, key });
    // A slot that is created or imported in this batch is accessed under its new instance.
    const incoming = this.newInstancesBySlot?.get(slot);
    if (incoming !== undefined)
      for (const instance of incoming) this.recordIds.push({ slot, instance, kind, key });
  }

  /**
   * Lists the slots that may hold a key at apply time: its hash slot, and the pins (slots split off
   * from it) that exist or that this batch adds.
   */
  private listCandidateSlots(key: Uint8Array): readonly Slot[] {
    const home = slotOf(key);
    const known = this.states.listPins(home);
    if (known.length === 0 && this.newPins.length === 0) return [home];
    const incoming = this.newPins.filter(
      (pin) => slotOf(pin.key) === home && !known.includes(pin.slot),
    );
    return [home, ...known, ...incoming.map(({ slot }) => slot)];
  }
}

/** A pin (a separate slot for a hot key or prefix) that the batch may add to this shard. */
interface NewPin {
  readonly slot: Slot;
  readonly key: Uint8Array;
}

/** Lists the slot instances that a command may create on this shard. */
function listNewInstances(command: Command): readonly (readonly [Slot, number])[] {
  if (command.kind === 'pin')
    return command.step.kind === 'pin' ? [[command.step.pin, command.step.id]] : [];
  if (command.kind !== 'step') return [];
  if (command.step.kind !== 'importBegin' && command.step.kind !== 'reimport') return [];
  const { id, slots } = command.step;
  return slots.map(({ slot }) => [slot, id]);
}

/** Lists the pins that a command may create on this shard or import into it. */
function listNewPins(command: Command): readonly NewPin[] {
  if (command.kind === 'pin')
    return command.step.kind === 'pin' ? [{ slot: command.step.pin, key: command.step.key }] : [];
  if (command.kind !== 'step' || command.step.kind !== 'importBegin') return [];
  return command.step.slots.flatMap(({ slot, pins = [] }) => (isPin(slot) ? pins : []));
}
