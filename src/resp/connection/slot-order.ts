/**
 * Orders the commands of one connection that share a hash slot: each command waits for the previous
 * command on each of its slots. The order ignores pins (dedicated slots for single keys or
 * prefixes), because a pin can be created or removed while a command waits.
 */
import { slotOf, type Slot } from '../../slots/slot.js';
import { TransientMap } from '../../runtime/transient-map.js';

/**
 * A pseudo-slot that no key has. Commands that publish occupy this slot, so that later commands can
 * wait for them.
 */
const publishSlot = -1 as Slot;
/** The pseudo-slot of all commands that must take effect in the connection's order. */
const connectionSlot = -2 as Slot;

/**
 * Returns the slots that a command occupies. On a connection that is ordered across slots, commands
 * that publish occupy `connectionSlot` too, so that no later write overtakes a message.
 */
export function listOrderedSlots(
  keys: readonly Buffer[],
  isOrdered: boolean,
  publishes: boolean,
): readonly Slot[] {
  if (isOrdered) {
    if (publishes) return [connectionSlot, publishSlot];
    return keys.length > 0 ? [connectionSlot] : [];
  }
  const slots = keys.map((key) => slotOf(key));
  if (publishes) slots.push(publishSlot);
  return slots.length > 1 ? [...new Set(slots)] : slots;
}

/**
 * A command that has not been answered yet. Its promise is created lazily, because most commands
 * have no other command waiting for them.
 */
export interface InFlightCommand {
  readonly slots: readonly Slot[];
  /**
   * Resolves when the command has its reply. Undefined until another command waits for this one.
   */
  answered: Promise<void> | undefined;
  /** Resolves the promise `answered`. */
  resolve: (() => void) | undefined;
}

export class PerSlotCommandOrder {
  /** Maps each slot to its latest command in flight. */
  private readonly latestBySlot = new TransientMap<Slot, InFlightCommand>();
  /**
   * A single command in flight is kept here instead of in the map, because V8 allocates a new table
   * whenever a Map becomes empty.
   */
  private soleCommand: InFlightCommand | undefined;

  private get isEmpty(): boolean {
    return this.soleCommand === undefined && this.latestBySlot.size === 0;
  }

  /**
   * Returns promises for the commands that a new command on these slots must wait for. Without
   * `slots`, all slots are included.
   */
  findPredecessors(slots?: readonly Slot[]): readonly Promise<void>[] {
    if (this.isEmpty) return [];
    this.moveSoleCommandToMap();
    const predecessors: Promise<void>[] = [];
    for (const slot of slots ?? this.latestBySlot.keys()) {
      const command = this.latestBySlot.get(slot);
      if (command !== undefined) predecessors.push(whenAnswered(command));
    }
    return predecessors;
  }

  beginCommand(slots: readonly Slot[]): InFlightCommand {
    const command = { slots, answered: undefined, resolve: undefined };
    if (this.isEmpty) this.soleCommand = command;
    else {
      this.moveSoleCommandToMap();
      for (const slot of slots) this.latestBySlot.set(slot, command);
    }
    return command;
  }

  /** Marks a command as answered. */
  endCommand(command: InFlightCommand): void {
    if (this.soleCommand === command) this.soleCommand = undefined;
    else
      for (const slot of command.slots)
        if (this.latestBySlot.get(slot) === command) this.latestBySlot.delete(slot);
    command.resolve?.();
  }

  private moveSoleCommandToMap(): void {
    const { soleCommand } = this;
    if (soleCommand === undefined) return;
    this.soleCommand = undefined;
    for (const slot of soleCommand.slots) this.latestBySlot.set(slot, soleCommand);
  }
}

function whenAnswered(command: InFlightCommand): Promise<void> {
  return (command.answered ??= new Promise((resolve) => (command.resolve = resolve)));
}
