/**
 * Orders the commands of one connection that share a hash slot: each command waits for the previous
 * command on each of its slots. The order ignores pins, because a pin can be created or removed
 * while a command waits (rule D69).
 */
import type { Slot } from '../../slots/slot.js';

/**
 * A pseudo-slot that no key has. Commands that publish occupy this slot, so that later commands can
 * wait for them.
 */
export const messageSlot = -1 as Slot;

/**
 * A command that has not been answered yet. Its promise is created lazily, because most commands
 * have no other command waiting for them.
 */
export interface Unanswered {
  readonly slots: readonly Slot[];
  ended: Promise<void> | undefined;
  resolve: (() => void) | undefined;
}

export class SlotOrder {
  /** Maps each slot to its latest command in flight. */
  private readonly last = new Map<Slot, Unanswered>();
  /**
   * A single command in flight is kept here instead of in the map, because V8 allocates a new table
   * whenever a Map becomes empty.
   */
  private only: Unanswered | undefined;

  private get isEmpty(): boolean {
    return this.only === undefined && this.last.size === 0;
  }

  /**
   * Returns promises for the commands that a new command on these slots must wait for. Without
   * `slots`, all slots are included.
   */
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

  /**
   * Marks a command as answered. Calls `onFree` for each slot that is now idle, unless no other
   * command overlapped with this one.
   */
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
