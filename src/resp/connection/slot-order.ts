/**
 * Keeps the commands of one connection in their order where they have a hash slot in common. Pins do not count, because
 * they come and go while commands wait (rule D69).
 */
import type { Slot } from '../../slots/slot.js';

/** No key has this slot. Commands that publish take it, so that later ones can wait for them. */
export const messageSlot = -1 as Slot;

/** A command that is not answered yet. It has a promise only if another one waits for it, as few do. */
export interface Unanswered {
  readonly slots: readonly Slot[];
  ended: Promise<void> | undefined;
  resolve: (() => void) | undefined;
}

export class SlotOrder {
  /** The last command of each slot. */
  private readonly last = new Map<Slot, Unanswered>();
  /** A command that is alone stays out of `last`: a Map makes a new table each time it becomes empty. */
  private only: Unanswered | undefined;

  private get isEmpty(): boolean {
    return this.only === undefined && this.last.size === 0;
  }

  /** Returns the ends of the commands that a new one on these slots waits for; undefined: on all slots. */
  earlier(slots?: readonly Slot[]): readonly Promise<void>[] {
    if (this.isEmpty) return [];
    this.listOnly();
    const ends: Promise<void>[] = [];
    for (const slot of slots ?? this.last.keys()) {
      const command = this.last.get(slot);
      if (command !== undefined) ends.push(endOf(command));
    }
    return ends;
  }

  begin(slots: readonly Slot[]): Unanswered {
    const command = { slots, ended: undefined, resolve: undefined };
    if (this.isEmpty) this.only = command;
    else {
      this.listOnly();
      for (const slot of slots) this.last.set(slot, command);
    }
    return command;
  }

  /** Ends a command. Calls `onFree` for each slot that has none left, unless the command was always alone. */
  end(command: Unanswered, onFree: (slot: Slot) => void): void {
    if (this.only === command) this.only = undefined;
    else
      for (const slot of command.slots) {
        if (this.last.get(slot) !== command) continue;
        this.last.delete(slot);
        onFree(slot);
      }
    command.resolve?.();
  }

  private listOnly(): void {
    const { only } = this;
    if (only === undefined) return;
    this.only = undefined;
    for (const slot of only.slots) this.last.set(slot, only);
  }
}

function endOf(command: Unanswered): Promise<void> {
  return (command.ended ??= new Promise((resolve) => (command.resolve = resolve)));
}
