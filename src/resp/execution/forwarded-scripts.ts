/**
 * Gets the scripts of a forwarded job to its leader. A client may use the hash of any script that its
 * own node has cached, but the leader has another cache.
 *
 * From cluster level 6, the node sends only the hashes, and the sources if the leader asks for them.
 * Invariant: the leader asks before it runs any command of the job (rule D271). For example, if a
 * transaction of INCR and EVALSHA has to be sent twice, the counter still grows by one.
 */
import { findCommand } from '../command-table.js';
import type { Argv } from '../command.js';
import type { Reply } from '../protocol/reply.js';

/** Stands for the replies of a job whose leader has asked for the sources. It is compared by identity. */
export const scriptsNeeded: readonly Reply[] = [];

/** Returns an EVAL for an EVALSHA whose script this node has cached, and otherwise `argv` itself. */
function inlineScript(argv: Argv, resolved?: Set<string>): Argv {
  const command = findCommand(argv[0]);
  if (command?.kind !== 'slot') return argv;
  return command.rewriteForLeader?.(argv, resolved ?? new Set()) ?? argv;
}

/** Returns the commands with the source of each cached script in place of its first hash. */
export function inlineScripts(commands: readonly Argv[]): readonly Argv[] {
  const resolved = new Set<string>();
  return commands.map((argv) => inlineScript(argv, resolved));
}

/** Returns the indexes of the commands that name a script in this node's cache. */
export function listCachedScripts(commands: readonly Argv[]): number[] {
  return commands.flatMap((argv, index) => (inlineScript(argv) === argv ? [] : [index]));
}

/**
 * Called by the leader with the result of `listCachedScripts`. Returns undefined if it lacks a script.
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
