/**
 * Describes which keys of an interval a shard holds at one log index, and decides whether the views
 * of several shards add up to the interval.
 *
 * Invariant: views are used together only if each slot has exactly one owner among them. For
 * example, if a slot migrates between the opening of two views, both or neither have it.
 */
import {
  findIntervalSlot,
  pinContainsInterval,
  pinOverlapsInterval,
  type KeyInterval,
} from '../../../slots/key-interval.js';
import { countSlots, mergeSpans, slotsToSpans, type SlotSpan } from '../../../slots/slot-spans.js';
import { slotCount, type Slot } from '../../../slots/slot.js';
import { SlotTable } from '../../../slots/slot-table.js';
import type { SlotStates } from '../../migration/slot-lookup.js';
import {
  findNewOwner,
  isInPinTransfer,
  isServing,
  SlotOwnership,
  type SlotPin,
  type SlotState,
} from '../../migration/slot-state.js';

export interface ViewOwnership {
  /** The owned hash slots and pins that can hold keys of the interval, as normalized spans. */
  readonly slots: readonly SlotSpan[];
  /** The pins in the interval that were split off the owned hash slots, wherever they are now. */
  readonly pins: readonly number[];
  /** True if `slots` is a single pin that holds the whole interval. */
  readonly isComplete: boolean;
  /** The shards to which slots of the interval have migrated, as a routing hint. */
  readonly successors: readonly number[];
}

export interface ViewPosition extends ViewOwnership {
  readonly shard: number;
  /** The generation of the shard's log, which a forced recovery changes. */
  readonly generation: number;
  /** The view holds the effects of exactly the log entries up to this index. */
  readonly index: number;
  /** True if a prepared transaction has locked a slot of the shard at that index. */
  readonly hasLocks: boolean;
}

/** The ownership of some hash slots and their pins, whatever the interval. */
export interface SlotSurvey {
  readonly hashSlots: readonly SlotSpan[];
  readonly listedPins: readonly SlotPin[];
  readonly ownedPins: readonly SlotPin[];
  /** Holds the instance of each owned hash slot and pin, and nothing for other slots. */
  readonly instances: Pick<SlotTable<number>, 'get'>;
  readonly successors: readonly number[];
}

/**
 * A frozen slot counts as owned, because no shard changes its keys before the handover. So does a pin in
 * transfer: each of its keys is either in the pin or in its hash slot, which is on the same shard.
 */
function isOwned(state: SlotState): boolean {
  return isServing(state) || state.ownership === SlotOwnership.frozen || isInPinTransfer(state);
}

/** Surveys one hash slot, or all of them. */
export function surveySlots(states: SlotStates, only: Slot | undefined): SlotSurvey {
  const hashSlots: Slot[] = [];
  const [listedPins, ownedPins]: [SlotPin[], SlotPin[]] = [[], []];
  const instances = new SlotTable<number>();
  const successors = new Set<number | undefined>();
  for (let slot = only ?? (0 as Slot); slot <= (only ?? slotCount - 1); slot++) {
    const state = states.slotState(slot);
    if (isOwned(state)) {
      hashSlots.push(slot);
      instances.set(slot, state.instance);
      listedPins.push(...state.pins);
    } else successors.add(findNewOwner(state));
    for (const pin of states.listPins(slot)) {
      const pinState = states.slotState(pin);
      if (isOwned(pinState)) {
        ownedPins.push(...pinState.pins);
        instances.set(pin, pinState.instance);
      } else successors.add(findNewOwner(pinState));
    }
  }
  return {
    hashSlots: slotsToSpans(hashSlots),
    listedPins,
    ownedPins,
    instances,
    successors: [...successors].filter((shard) => shard !== undefined),
  };
}

export function describeOwnership(
  states: SlotStates,
  { hashSlots, listedPins, ownedPins, successors }: SlotSurvey,
  range: KeyInterval,
): ViewOwnership {
  const toSpan = ({ slot }: SlotPin): SlotSpan => ({ first: slot, last: slot });
  const overlaps = (pin: SlotPin): boolean => pinOverlapsInterval(pin, range);
  const whole = ownedPins.find(
    (pin) => pinContainsInterval(pin, range) && !isInPinTransfer(states.slotState(pin.slot)),
  );
  if (whole !== undefined)
    return { slots: [toSpan(whole)], pins: [], isComplete: true, successors };
  return {
    slots: mergeSpans([...hashSlots, ...ownedPins.filter(overlaps).map(toSpan)]),
    pins: listedPins.filter(overlaps).map(({ slot }) => slot),
    isComplete: false,
    successors,
  };
}

/** Returns whether the views own each hash slot of the interval and each of their pins exactly once. */
export function hasOneOwnerPerSlot(views: readonly ViewOwnership[], range: KeyInterval): boolean {
  const only = findIntervalSlot(range);
  const wanted = mergeSpans([
    { first: only ?? 0, last: only ?? slotCount - 1 },
    ...views.flatMap(({ pins }) => pins.map((pin) => ({ first: pin, last: pin }))),
  ]);
  const owned = views.flatMap(({ slots }) => slots);
  const count = countSlots(wanted);
  const isCovered = [owned, [...owned, ...wanted]].every(
    (spans) => countSlots(mergeSpans(spans)) === count,
  );
  return isCovered && countSlots(owned) === count;
}
