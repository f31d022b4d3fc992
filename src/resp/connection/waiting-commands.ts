/** Executes the commands of one connection that must wait for earlier ones, in batches if possible. */
import type { Slot } from '../../slots/slot.js';
import { TransientMap } from '../../runtime/transient-map.js';
import {
  findBlocking,
  type Command,
  type CommandContext,
  type SlotCommand,
} from '../definition/command.js';
import { dispatchCommand } from '../execution/dispatch.js';
import type { Argv } from '../protocol/arguments.js';
import { connectionClosedReply } from '../protocol/errors.js';
import type { Reply } from '../protocol/reply.js';
import { CommandBatch } from './command-batch.js';

type Done = (reply: Reply) => void;

export class WaitingCommands {
  private readonly context: CommandContext;
  private readonly unreadBytesMax: number;
  /** For each slot, the latest batch of pipelined commands, which later commands may join. */
  private readonly openBatches = new TransientMap<Slot, CommandBatch>();

  constructor(context: CommandContext, unreadBytesMax: number) {
    this.context = context;
    this.unreadBytesMax = unreadBytesMax;
  }

  /** Keeps later commands out of the slot's latest batch. */
  readonly closeBatch = (slot: Slot): void => {
    if (this.openBatches.size > 0) this.openBatches.delete(slot);
  };

  /** Adds a command to the waiting batch of its slot. Returns false if there is none that it can join. */
  joinBatch(slots: readonly Slot[], command: Command, argv: Argv, done: Done): boolean {
    const [slot] = slots;
    const batch = slot === undefined || slots.length > 1 ? undefined : this.openBatches.get(slot);
    return batch !== undefined && isBatchable(command, argv) && batch.add(command, argv, done);
  }

  /**
   * Executes a command after the earlier commands that it depends on, in a new batch if possible.
   * Calls `done` exactly once and never synchronously.
   */
  executeAfter(
    earlier: readonly Promise<void>[],
    slots: readonly Slot[],
    command: Command,
    argv: Argv,
    done: Done,
  ): void {
    const slot = slots.length === 1 ? slots[0] : undefined;
    if (
      slot !== undefined &&
      isBatchable(command, argv) &&
      this.openBatch(slot, earlier).add(command, argv, done)
    )
      return;
    // The pending batches of these slots stop accepting commands. Otherwise a later command could
    // join a batch and overtake this command.
    slots.forEach(this.closeBatch);
    void Promise.all(earlier).then(() => {
      if (this.context.client.socket.destroyed) done(connectionClosedReply);
      else dispatchCommand(command, argv, this.context, done);
    });
  }

  private openBatch(slot: Slot, earlier: readonly Promise<void>[]): CommandBatch {
    const before = earlier.length > 1 ? Promise.all(earlier) : Promise.resolve(earlier[0]);
    const batch = new CommandBatch(before, this.context, () => this.waitForDrain());
    this.openBatches.set(slot, batch);
    return batch;
  }

  /**
   * Resolves to true when the client has read most of its replies, or to false when the client has
   * disconnected.
   */
  private async waitForDrain(): Promise<boolean> {
    const { socket } = this.context.client;
    while (!socket.destroyed && socket.writableLength > this.unreadBytesMax)
      await new Promise<void>((resolve) => {
        const resume = (): void => {
          socket.off('drain', resume);
          socket.off('close', resume);
          resolve();
        };
        socket.on('drain', resume);
        socket.on('close', resume);
      });
    return !socket.destroyed;
  }
}

function isBatchable(command: Command, argv: Argv): command is SlotCommand {
  return command.kind === 'slot' && findBlocking(command, argv) === undefined;
}
