/**
 * Gets the scripts of a forwarded job to its leader. A client may use the hash of any script that its
 * own node has cached, but the leader has another cache.
 *
 * From cluster level 6, the node sends only the hashes, and the sources if the leader asks for them.
 * Invariant: the leader asks before it runs any command of the job (rule D271). For example, if a
 * transaction of INCR and EVALSHA has to be sent twice, the counter still grows by one.
 */
import type { CommandRequest, CommandWords } from '../../../proto/messages.js';
import { findCommand } from '../command-table.js';
import type { Argv, SlotCommand } from '../command.js';
import type { Reply } from '../protocol/reply.js';

type SentCommands = Required<Pick<CommandRequest, 'commands' | 'cachedScripts'>>;

/** Stands for the replies of a job whose leader has asked for the sources. It is compared by identity. */
export const scriptsNeeded: readonly Reply[] = [];

function findSlotCommand([name]: Argv): SlotCommand | undefined {
  const command = findCommand(name);
  return command?.kind === 'slot' ? command : undefined;
}

/** Returns an EVAL for an EVALSHA whose script this node has cached, and otherwise `argv` itself. */
function inlineScript(argv: Argv, resolved?: Set<string>): Argv {
  return findSlotCommand(argv)?.rewriteForLeader?.(argv, resolved ?? new Set()) ?? argv;
}

const toMessage = (argv: Argv): CommandWords => ({ words: [...argv] });

/** Encodes the commands with the source of each cached script in place of its first hash. */
export function encodeWithSources(commands: readonly Argv[]): SentCommands {
  const resolved = new Set<string>();
  return {
    commands: commands.map((argv) => toMessage(inlineScript(argv, resolved))),
    cachedScripts: [],
  };
}

/** Encodes the commands with a hash for each script in this node's cache, and lists these commands. */
export function encodeWithHashes(commands: readonly Argv[]): SentCommands {
  const short = commands.map((argv) => findSlotCommand(argv)?.shortenForLeader?.(argv) ?? argv);
  const cachedScripts = short.flatMap((argv, index) => (inlineScript(argv) === argv ? [] : index));
  return { commands: short.map(toMessage), cachedScripts };
}

/**
 * Called by the leader with a request's `cachedScripts`. Returns undefined if it lacks a script.
 * The returned commands hold the sources, so a later eviction or SCRIPT FLUSH cannot fail the job.
 */
export function resolveScripts(
  commands: readonly Argv[],
  indexes: readonly number[],
): readonly Argv[] | undefined {
  const resolved = [...commands];
  for (const index of indexes) {
    const argv = commands[index] ?? [];
    const inlined = inlineScript(argv);
    if (inlined === argv) return undefined;
    resolved[index] = inlined;
  }
  return resolved;
}
