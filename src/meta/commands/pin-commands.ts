/**
 * Applies the commands that create and remove pins. A pin is a dedicated slot for one key or
 * prefix, which can move to another shard on its own. topology/pins.ts describes the states of a
 * pin.
 */
import { pinKeyBytesMax } from '../../slots/pins.js';
import { slotCount, pinSlotMax, type Slot } from '../../slots/slot.js';
import type { CommandOf, Rejection } from './schema.js';
import {
  changed,
  isRejection,
  requireShard,
  rejected,
  unchanged,
  type CommandEffect,
} from './effect.js';
import {
  checkTargetNotMerging,
  startMigrations,
  rejectPinInTransition,
} from './migration-commands.js';
import { listOpenMigrations } from '../topology/migrations.js';
import {
  hashSlotOfPin,
  decodePinKey,
  describePin,
  findOverlappingPin,
  findSlotOwner,
  pinsMax,
  pinsPerSlotMax,
  findPinInTransition,
  findPinByKey,
  withPin,
} from '../topology/pins.js';
import type { PinRecord, Topology } from '../topology/topology.js';

type PinKey = Pick<PinRecord, 'key' | 'isPrefix'>;

export function applyPinKeys(topology: Topology, command: CommandOf<'pinKeys'>): CommandEffect {
  const { key, isPrefix, nowMs } = command;
  const problem = validatePinKey(command);
  if (problem !== undefined) return rejected('badPin', problem);
  const target = requireShard(topology, command.shard);
  if (isRejection(target)) return target;
  const known = findPinByKey(topology, command);
  if (known !== undefined)
    return known.target === target.id && known.state !== 'unpinning'
      ? unchanged({ pin: known.slot })
      : rejectExistingPin(known);
  const slot = topology.next.pin as Slot;
  const pin = { slot, key, isPrefix };
  const rejection =
    checkTargetNotMerging(topology, target) ??
    checkPinLimits(topology, pin) ??
    checkNoOverlappingPin(topology, pin) ??
    checkSlotNotMoving(topology, hashSlotOfPin(pin));
  if (rejection !== undefined) return rejection;
  const shard = findSlotOwner(topology, hashSlotOfPin(pin));
  if (shard === undefined) throw new Error(`slot ${hashSlotOfPin(pin)} belongs to no shard`);
  const { next } = topology;
  const record: PinRecord = {
    ...pin,
    state: 'pinning',
    shard,
    epoch: 0,
    target: target.id,
    migration: next.migration,
    sinceMs: nowMs,
  };
  return changed(
    {
      ...topology,
      pins: [...topology.pins, record],
      // A new pin uses up a migration id, because the storage keys of a slot's data include the id
      // of the migration that created that copy.
      next: { ...next, pin: slot + 1, migration: next.migration + 1 },
    },
    { pin: slot },
  );
}

/** Returns an error message if the key or prefix cannot be pinned, or undefined if it is valid. */
function validatePinKey({ key, isPrefix }: PinKey): string | undefined {
  const bytes = decodePinKey({ key });
  if (Buffer.from(bytes).toString('base64') !== key) return 'the key is not valid base64';
  const what = isPrefix ? 'prefix' : 'key';
  if (bytes.byteLength === 0) return `the ${what} is empty: name at least 1 byte`;
  if (bytes.byteLength > pinKeyBytesMax)
    return `the ${what} has ${bytes.byteLength} bytes, the limit is ${pinKeyBytesMax}: name a shorter one`;
  const text = Buffer.from(bytes).toString('latin1');
  if (isPrefix && !/^[^{]*\{[^}]+\}/s.test(text))
    return (
      `${describePin({ key, isPrefix })} has no complete {tag}, so its keys are in many slots: put ` +
      'their common part into a tag, as in {user:42}'
    );
  return undefined;
}

function rejectExistingPin(pin: PinRecord): Rejection {
  const { slot, shard, state } = pin;
  return rejected(
    'pinExists',
    state === 'unpinning'
      ? `${describePin(pin)} is being unpinned (slot ${slot}): wait until that ends, then pin it again`
      : `${describePin(pin)} is pinned already, as slot ${slot} of shard ${shard}: move it with quorate ` +
          `migration start --slots ${slot} --to SHARD`,
  );
}

function checkPinLimits(
  topology: Topology,
  pin: { readonly slot: Slot } & PinKey,
): Rejection | undefined {
  const { pins } = topology;
  if (pins.length >= pinsMax)
    return rejected(
      'tooManyPins',
      `there are ${pins.length} pins, the limit is ${pinsMax}: unpin one`,
    );
  const hashSlot = hashSlotOfPin(pin);
  const pinsInSlot = pins.filter((each) => hashSlotOfPin(each) === hashSlot).length;
  if (pinsInSlot >= pinsPerSlotMax)
    return rejected(
      'tooManyPins',
      `slot ${hashSlot} has ${pinsInSlot} pins, the limit is ${pinsPerSlotMax}: pin them by one prefix, or unpin one`,
    );
  if (pin.slot > pinSlotMax)
    return rejected(
      'tooManyPins',
      `all ${pinSlotMax - slotCount + 1} pin ids have been used, and none is used again: ` +
        'create a new cluster, and load a dump into it',
    );
  return undefined;
}

function checkNoOverlappingPin(
  topology: Topology,
  pin: { readonly slot: Slot } & PinKey,
): Rejection | undefined {
  const other = findOverlappingPin(topology, pin);
  if (other === undefined) return undefined;
  return rejected(
    'pinExists',
    `${describePin(pin)} and ${describePin(other)}, which is pinned as slot ${other.slot}, have keys in ` +
      'common: unpin the latter first',
  );
}

/**
 * Rejects pinning or unpinning while the hash slot is migrating, or while another of its keys or
 * prefixes is being pinned or unpinned.
 */
function checkSlotNotMoving(topology: Topology, slot: Slot): Rejection | undefined {
  const migration = listOpenMigrations(topology).find(({ slots }) =>
    slots.some(({ first, last }) => slot >= first && slot <= last),
  );
  if (migration !== undefined)
    return rejected(
      'slotMigrating',
      `migration ${migration.id} moves slot ${slot}: wait until it ends, or cancel it`,
    );
  const other = findPinInTransition(topology, [{ first: slot, last: slot }]);
  return other === undefined ? undefined : rejectPinInTransition(other);
}

export function applyUnpinKeys(topology: Topology, command: CommandOf<'unpinKeys'>): CommandEffect {
  const pin = findPinByKey(topology, command);
  if (pin === undefined)
    return rejected(
      'unknownPin',
      `${describePin(command)} is not pinned: quorate slot map lists the pins`,
    );
  const { slot, state } = pin;
  if (state === 'pinning')
    return rejected(
      'slotMigrating',
      `${describePin(pin)} is still being pinned (slot ${slot}): wait until that ends, then unpin it`,
    );
  const hashSlot = hashSlotOfPin(pin);
  const isMoving = listOpenMigrations(topology).some(({ slots }) =>
    slots.some(({ first, last }) => slot >= first && slot <= last),
  );
  if (state === 'unpinning' && (isMoving || pin.shard === findSlotOwner(topology, hashSlot)))
    return unchanged({ pin: slot });
  const rejection = state === 'unpinning' ? undefined : checkSlotNotMoving(topology, hashSlot);
  if (rejection !== undefined) return rejection;
  const begun = withPin(topology, { ...pin, state: 'unpinning', sinceMs: command.nowMs });
  return startPinMigration(
    begun,
    pin,
    findSlotOwner(topology, hashSlot) ?? pin.shard,
    command.nowMs,
  );
}

/** Starts a migration of the pin to the target shard, unless that shard already owns the pin. */
function startPinMigration(
  topology: Topology,
  { slot, shard }: PinRecord,
  target: number,
  nowMs: number,
): CommandEffect {
  if (shard === target) return changed(topology, { pin: slot });
  const slots = [{ first: slot, last: slot }];
  const started = startMigrations(topology, [{ slots, source: shard, target }], nowMs);
  if (isRejection(started)) return started;
  return changed(started.topology, { pin: slot, migrations: started.ids });
}

/**
 * Marks a pin as `pinned` once its keys have moved into it, and starts its migration to the shard
 * that the operator chose.
 */
export function applyPinFilled(topology: Topology, command: CommandOf<'pinFilled'>): CommandEffect {
  const pin = topology.pins.find(({ slot }) => slot === command.slot);
  if (pin?.state !== 'pinning') return unchanged();
  const filled: PinRecord = { ...pin, state: 'pinned', epoch: 1, sinceMs: command.nowMs };
  const withFilledPin = withPin(topology, filled);
  const effect = startPinMigration(withFilledPin, filled, filled.target, command.nowMs);
  // If the target shard is gone or too many migrations are open, the pin stays on its current shard
  // and can be migrated later.
  return isRejection(effect) ? changed(withFilledPin) : effect;
}

/**
 * Removes a pin from the topology, after its shard has reported that the keys are back in their
 * hash slot.
 */
export function applyPinGone(topology: Topology, { slot }: CommandOf<'pinGone'>): CommandEffect {
  const pin = topology.pins.find((each) => each.slot === slot);
  if (pin?.state !== 'unpinning') return unchanged();
  return changed({ ...topology, pins: topology.pins.filter((each) => each !== pin) });
}
