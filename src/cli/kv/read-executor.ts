/**
 * Executes read-only Redis commands over gRPC. An RPC costs far more than a small read, so commands for
 * the same hash slot that are issued in one turn of the event loop are batched into one RPC. That is
 * effective because a scan returns the keys of a slot together.
 */
import { setImmediate } from 'node:timers/promises';
import type { QuorateClient } from '../../client/index.js';
import { decodeBytesReply, parseCommand, type RedisReply } from '../../client/store/redis.js';
import { noBytes } from '../../runtime/bytes.js';
import { slotOf, type Slot } from '../../slots/slot.js';
import type { Argv } from './collection-steps.js';
import type { ExecuteCommand, PlainReply, StreamServer, TimedReply } from './stream-pages.js';

interface SharedCall {
  readonly commands: (readonly Buffer[])[];
  readonly replies: Promise<readonly Uint8Array[]>;
}

export function createStreamServer(client: QuorateClient): StreamServer {
  return {
    execute: createReadExecutor(client),
    executeTimed: (key, argv) => executeTimed(client, key, argv),
  };
}

/**
 * Reads the node's clock in the same call as a command. All commands of a call see the same time, so idle
 * times convert to exact Unix times. Over gRPC, only a script can call TIME.
 */
async function executeTimed(
  client: QuorateClient,
  key: Buffer,
  [name, ...args]: Argv,
): Promise<TimedReply> {
  const commands = [
    parseCommand(name, args),
    parseCommand('EVAL_RO', ["return redis.call('TIME')", 1, key]),
  ];
  const replies = await client.commands(
    key,
    commands.map(({ argv }) => argv),
  );
  const [reply = null, time] = commands.map((command, at) =>
    toPlainReply(decodeBytesReply(replies[at] ?? noBytes, command)),
  );
  const [seconds, microseconds] = time as readonly Buffer[];
  return { reply, nowMs: 1000 * Number(seconds) + Math.floor(Number(microseconds) / 1000) };
}

function createReadExecutor(client: QuorateClient): ExecuteCommand {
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
  if (reply instanceof Uint8Array || typeof reply === 'string') return Buffer.from(reply);
  return typeof reply === 'number' || typeof reply === 'bigint' ? reply : null;
}
