/**
 * Executes read-only Redis commands over gRPC. An RPC costs far more than a small read, so commands for
 * the same hash slot that are issued in one turn of the event loop are batched into one RPC. That is
 * effective because a scan returns the keys of a slot together.
 */
import { setImmediate } from 'node:timers/promises';
import type { QuorateClient } from '../../client/index.js';
import { decodeBytesReply, parseCommand, type RedisReply } from '../../client/store/redis.js';
import { slotOf, type Slot } from '../../slots/slot.js';
import type { ExecuteCommand, PlainReply } from './stream-pages.js';

interface SharedCall {
  readonly commands: (readonly Buffer[])[];
  readonly replies: Promise<readonly Uint8Array[]>;
}

export function createReadExecutor(client: QuorateClient): ExecuteCommand {
  const unsentCalls = new Map<Slot, SharedCall>();
  const addCall = (key: Buffer): SharedCall => {
    const commands: SharedCall['commands'] = [];
    const replies = setImmediate().then(() => {
      unsentCalls.delete(slotOf(key));
      return client.commands(key, commands);
    });
    unsentCalls.set(slotOf(key), { commands, replies });
    return { commands, replies };
  };
  return async ([name, ...args]) => {
    const command = parseCommand(name, args);
    const { commands, replies } = unsentCalls.get(slotOf(command.key)) ?? addCall(command.key);
    const index = commands.push(command.argv) - 1;
    // If the batch fails, each command is sent again alone. A batch of valid commands can fail if its
    // replies together exceed the size limit, or if a key's prefix is pinned to another slot.
    const shared = await replies.catch((error: unknown) => {
      if (commands.length === 1) throw error;
      return [];
    });
    const reply = shared[index] ?? (await client.command(command.key, command.argv));
    return toPlainReply(decodeBytesReply(reply, command));
  };
}

function toPlainReply(reply: RedisReply<Uint8Array>): PlainReply {
  if (Array.isArray(reply)) return reply.map(toPlainReply);
  if (reply instanceof Uint8Array) return Buffer.from(reply);
  return typeof reply === 'number' || typeof reply === 'bigint' ? reply : null;
}
