/** Looks up the commands of a job and collects their keys, one at a time so that a large job can yield. */
import { requireWithinBudget } from '../../config/job-budget.js';
import { notAppliedError } from '../../runtime/errors.js';
import { toStoredKey } from '../../slots/databases.js';
import { extractKeys, type Command, type SlotHandler } from '../definition/command.js';
import { findCommand } from '../commands/command-table.js';
import type { Argv } from '../protocol/arguments.js';

export interface JobCommand {
  readonly command: Command;
  readonly execute: SlotHandler;
  readonly argv: Argv;
}

export class JobCommands {
  readonly steps: JobCommand[] = [];
  /** The stored keys of all commands, in order. */
  readonly keys: Buffer[] = [];
  /** Those keys whose values are read or rewritten. */
  readonly valueKeys: Buffer[] = [];
  private readonly database: number;

  constructor(database = 0, commands: readonly Argv[] = []) {
    this.database = database;
    for (const argv of commands) this.add(argv);
  }

  /** Throws KvError for an unknown command or too many keys. */
  add(argv: Argv): void {
    const step = resolveCommand(argv);
    const names = extractKeys(step.command, argv);
    requireWithinBudget('keys', this.keys.length + names.length);
    this.steps.push(step);
    const needsValues = readsValues(step);
    for (const name of names) {
      const key = toStoredKey(this.database, name);
      this.keys.push(key);
      if (needsValues) this.valueKeys.push(key);
    }
  }
}

/**
 * Returns the handler with which a transaction's job can execute a command: a slot command, a
 * command that publishes, or one that lists the keys of a database.
 */
export function findJobHandler(command: Command): SlotHandler | undefined {
  if (command.kind === 'slot') return command.execute;
  return command.publishes || command.flags.includes('readonly')
    ? command.executeInScript
    : undefined;
}

function resolveCommand(argv: Argv): JobCommand {
  const command = findCommand(argv[0]);
  const execute = command && findJobHandler(command);
  if (command !== undefined && execute !== undefined) return { command, execute, argv };
  const name = argv[0]?.toString('latin1').toLowerCase() ?? '';
  throw notAppliedError(
    'KV_UNIMPLEMENTED',
    `this node does not know the command ${name}: it may be of an older version`,
  );
}

function readsValues({ command, argv }: JobCommand): boolean {
  if (command.kind !== 'slot') return true;
  const { ignoresValues } = command;
  return !(typeof ignoresValues === 'boolean' ? ignoresValues : ignoresValues(argv));
}
