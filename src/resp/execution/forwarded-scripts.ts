/**
 * Gets the scripts of a forwarded job to its leader. A client may use the hash of any script that its
 * own node has cached, but the leader has another cache.
 *
 * The node sends only the hashes, and the sources if the leader asks for them.
 * Invariant: the leader asks before it runs any command of the job. For example, if a
 * transaction of INCR and EVALSHA has to be sent twice, the counter still grows by one.
 */
import { findCommand } from '../commands/command-table.js';
import type { SlotCommand } from '../definition/command.js';
import type { Argv } from '../protocol/arguments.js';
import type { Reply } from '../protocol/reply.js';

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

/**
 * Collects a job's commands in the form in which they are forwarded, with either the hashes or the
 * sources of their scripts.
 */
export class SentCommands {
  readonly commands: Argv[] = [];
  /** The indexes of the commands that have the hash of a script in this node's cache. */
  readonly cachedScripts: number[] = [];
  /**
   * The scripts whose source is already included, since only the first use of each needs it. Undefined
   * if hashes are sent.
   */
  private readonly inlined: Set<string> | undefined;

  constructor(sendsHashes: boolean, commands: readonly Argv[] = []) {
    this.inlined = sendsHashes ? undefined : new Set();
    for (const argv of commands) this.add(argv);
  }

  add(argv: Argv): void {
    if (this.inlined !== undefined) {
      this.commands.push(inlineScript(argv, this.inlined));
      return;
    }
    const short = findSlotCommand(argv)?.shortenForLeader?.(argv) ?? argv;
    if (inlineScript(short) !== short) this.cachedScripts.push(this.commands.length);
    this.commands.push(short);
  }
}

/**
 * Called by the leader for each command in a request's `cachedScripts`. Returns undefined if it lacks
 * the script. The result holds the source, so a later eviction or SCRIPT FLUSH cannot fail the job.
 */
export function resolveScript(argv: Argv): Argv | undefined {
  const inlined = inlineScript(argv);
  if (inlined === argv) return undefined;
  return inlined;
}
