/**
 * The slow log of one node, and the commands SLOWLOG and LATENCY.
 *
 * A command is timed from its start to its reply, which includes the wait for its Raft commit.
 * Entries hold keys and values, so a user without the permission `operate` sees only the entries of
 * that user's own commands (rule D120).
 */
import type { Argv, ClientState, Command, CommandContext, NodeHandler } from '../../command.js';
import { CommandError } from '../../command.js';
import { formatEndpoint } from '../../connection/client-registry.js';
import { parseCountArg } from '../../protocol/arguments.js';
import { array, bulk, integer, ok, type Reply } from '../../protocol/reply.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { defineContainer } from '../support/subcommands.js';
import type { ConfigParameters } from './config-parameters.js';

const define = createCommandBuilder('server');

/** An entry keeps as much of a command as in Redis, which is about 4 KiB at most. */
const argumentsMax = 32;
const argumentBytesMax = 128;

export interface SlowCommand {
  readonly command: Command;
  readonly argv: Argv;
  readonly client: ClientState;
  /** The user that the client had when the command started. */
  readonly user: string | undefined;
  readonly durationMs: number;
  readonly wallMs: number;
}

interface SlowLogEntry {
  readonly id: number;
  readonly user: string | undefined;
  readonly unixSeconds: number;
  readonly durationUs: number;
  /** The arguments as Latin-1 strings, which unlike slices do not keep the receive buffer alive. */
  readonly words: readonly string[];
  readonly address: string;
  readonly clientName: string;
}

export class SlowLog {
  private readonly parameters: ConfigParameters;
  /** The entries, oldest first. */
  private entries: SlowLogEntry[] = [];
  private nextId = 0;

  constructor(parameters: ConfigParameters) {
    this.parameters = parameters;
  }

  isSlow(durationMs: number): boolean {
    return durationMs >= this.parameters.slowLogThresholdMs;
  }

  add({ command, argv, client, user, durationMs, wallMs }: SlowCommand): void {
    this.entries.push({
      id: this.nextId++,
      user,
      unixSeconds: Math.floor(wallMs / 1000),
      durationUs: Math.round(durationMs * 1000),
      words: abbreviateCommand(command, argv),
      address: formatEndpoint(client.socket, 'remote'),
      clientName: client.name,
    });
    this.trim();
  }

  /** Returns the entries that the client may see, newest first. */
  list({ login }: ClientState): readonly SlowLogEntry[] {
    const isVisible = login.createOwnerFilter();
    this.trim();
    return this.entries.filter(({ user }) => isVisible(user)).reverse();
  }

  reset(): void {
    this.entries = [];
  }

  private trim(): void {
    while (this.entries.length > this.parameters.slowLogLengthMax) this.entries.shift();
  }
}

function abbreviateCommand({ isSecretArgument }: Command, argv: Argv): readonly string[] {
  const shown = argv.length > argumentsMax ? argv.slice(0, argumentsMax - 1) : argv;
  const words = shown.map((arg, index) => {
    if (isSecretArgument?.(argv, index) === true) return '(redacted)';
    const text = arg.toString('latin1', 0, argumentBytesMax);
    return arg.length > text.length ? `${text}... (${arg.length - text.length} more bytes)` : text;
  });
  const omitted = argv.length - shown.length;
  return omitted > 0 ? [...words, `... (${omitted} more arguments)`] : words;
}

function describeEntry(entry: SlowLogEntry): Reply {
  const words = entry.words.map((word) => bulk(Buffer.from(word, 'latin1')));
  return array([
    ...[entry.id, entry.unixSeconds, entry.durationUs].map(integer),
    array(words),
    bulk(entry.address),
    bulk(entry.clientName),
  ]);
}

const get: NodeHandler = ([arg, ...extra], { slowLog, client }) => {
  if (extra.length > 0)
    throw new CommandError(
      "ERR unknown subcommand or wrong number of arguments for 'get'. Try SLOWLOG HELP.",
    );
  const problem = 'ERR count should be greater than or equal to -1';
  const count = arg === undefined ? 10 : parseCountArg(arg, -1, problem);
  const entries = slowLog.list(client).slice(0, count === -1 ? undefined : count);
  return array(entries.map(describeEntry));
};

function reset(_: Argv, { slowLog }: CommandContext): Reply {
  slowLog.reset();
  return ok;
}

export const slowLogCommand = defineContainer(
  define,
  'slowlog',
  {
    get: {
      arity: -2,
      help: ['[<count>]', 'Return the newest entries: 10 by default, and all for -1.'],
      execute: get,
    },
    len: {
      arity: 2,
      help: ['', 'Return the number of entries.'],
      execute: (_, { slowLog, client }) => integer(slowLog.list(client).length),
    },
    reset: { arity: 2, help: ['', 'Delete all entries.'], execute: reset },
  },
  { permission: 'user', subcommandPermissions: new Map([['reset', 'operate']]) },
);

/** Monitoring tools poll LATENCY. It answers as Redis does by default, with its monitor off. */
export const latencyCommand = defineContainer(
  define,
  'latency',
  {
    latest: { arity: 2, help: ['', 'Return no events: see /metrics.'], execute: () => array([]) },
    history: { arity: 3, help: ['<event>', 'Return no samples.'], execute: () => array([]) },
    reset: { arity: -2, help: ['[<event> ...]', 'Return 0.'], execute: () => integer(0) },
  },
  { permission: 'user' },
);
