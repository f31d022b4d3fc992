/**
 * Merges the concurrent writes of one slot into one transaction. Quorate runs a connection's transactions on
 * a slot one after another, and stores each of the databases 1 to 15 in a single slot. Without merging, each of its
 * collections would therefore wait for a commit of its own.
 */
import { slotOf, type Slot } from '../../slots/slot.js';
import { appendArgsMax, appendBytesMax } from '../kv/collection-steps.js';
import { KeyRejected, type RedisArgv, type RedisConnection } from './connection.js';

/** The writes that will be sent together, once the previous group of their slot has ended. */
interface WriteGroup {
  readonly commands: RedisArgv[];
  argCount: number;
  bytes: number;
  isSent: boolean;
  readonly result: Promise<unknown>;
}

export class WriteMerger {
  private readonly connection: Pick<RedisConnection, 'executeArgv' | 'executeTransaction'>;
  private readonly lastGroups = new Map<Slot, WriteGroup>();

  constructor(connection: WriteMerger['connection']) {
    this.connection = connection;
  }

  /** Executes commands on one key atomically. They must be safe to repeat. */
  async write(key: Buffer, commands: readonly RedisArgv[]): Promise<void> {
    const slot = slotOf(key);
    let [argCount, bytes] = [0, 0];
    for (const command of commands) {
      argCount += command.length;
      for (const word of command) bytes += typeof word === 'number' ? 0 : word.length;
    }
    const last = this.lastGroups.get(slot);
    const hasRoom =
      last?.isSent === false &&
      last.argCount + argCount <= appendArgsMax &&
      last.bytes + bytes <= appendBytesMax;
    const group = hasRoom ? last : this.addGroup(slot);
    group.commands.push(...commands);
    group.argCount += argCount;
    group.bytes += bytes;
    try {
      await group.result;
    } catch (error) {
      // The transaction may have failed because of another key, which was refused or is pinned to a
      // different slot. This key's commands are therefore sent again alone.
      if (!(error instanceof KeyRejected) || group.commands.length === commands.length) throw error;
      await this.send(commands);
    } finally {
      if (this.lastGroups.get(slot) === group) this.lastGroups.delete(slot);
    }
  }

  private addGroup(slot: Slot): WriteGroup {
    const send = (): Promise<unknown> => {
      group.isSent = true;
      return this.send(group.commands);
    };
    const result = Promise.resolve(this.lastGroups.get(slot)?.result).then(send, send);
    const group: WriteGroup = { commands: [], argCount: 0, bytes: 0, isSent: false, result };
    this.lastGroups.set(slot, group);
    return group;
  }

  private send(commands: readonly RedisArgv[]): Promise<unknown> {
    const [first, second] = commands;
    return first !== undefined && second === undefined
      ? this.connection.executeArgv(first)
      : this.connection.executeTransaction(commands);
  }
}
