/** Executes the commands of one connection that must wait for earlier ones, in batches if possible. */
import type { Slot } from '../../slots/slot.js';
import { findBlocking, type Command, type CommandContext } from '../command.js';
import { dispatchCommandAsync } from '../execution/dispatch.js';
import { connectionClosedReply } from '../protocol/errors.js';
import type { Reply } from '../protocol/reply.js';
import { CommandBatch } from './command-batch.js';

export class WaitingCommands {
  private readonly context: CommandContext;
  private readonly unreadBytesMax: number;
  /** For each slot, the latest batch of pipelined commands, which later commands may join. */
  private readonly openBatches = new Map<Slot, CommandBatch>();

  constructor(context: CommandContext, unreadBytesMax: number) {
    this.context = context;
    this.unreadBytesMax = unreadBytesMax;
  }

  /** Keeps later commands out of the slot's latest batch. */
  readonly closeBatch = (slot: Slot): void => {
    if (this.openBatches.size > 0) this.openBatches.delete(slot);
  };

  /**
   * Executes a command after the earlier commands that it depends on, in a batch with others on the
   * same slot if possible. Never rejects.
   */
  executeAfter(
    earlier: readonly Promise<void>[],
    slots: readonly Slot[],
    command: Command,
    argv: readonly Buffer[],
  ): Promise<Reply> {
    const [slot] = slots;
    const isBatchable = command.kind === 'slot' && findBlocking(command, argv) === undefined;
    if (isBatchable && slots.length === 1 && slot !== undefined) {
      const reply =
        this.openBatches.get(slot)?.add(command, argv) ??
        this.openBatch(slot, earlier).add(command, argv);
      if (reply !== undefined) return reply;
    }
    // The pending batches of these slots stop accepting commands. Otherwise a later command could
    // join a batch and overtake this command.
    slots.forEach(this.closeBatch);
    return Promise.all(earlier).then(() =>
      this.context.client.socket.destroyed
        ? connectionClosedReply
        : dispatchCommandAsync(command, argv, this.context),
    );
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
