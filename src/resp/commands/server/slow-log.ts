/** SLOWLOG and LATENCY, with which tools look for slow commands. */
import { nodeScope, type CommandContext, type NodeHandler } from '../../definition/command.js';
import type { SlowLogEntry } from '../../clients/slow-log.js';
import { parseCountArg, type Argv } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { array, bulk, integer, ok, type Reply } from '../../protocol/reply.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { defineContainer } from '../support/subcommands.js';

const define = createCommandBuilder('server');

const scope = nodeScope(
  'Each node records the slow commands of its own clients. Exporters read every node, and would report an entry several times',
);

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
      hasLargeReply: true,
      scope,
      execute: get,
    },
    len: {
      arity: 2,
      help: ['', 'Return the number of entries.'],
      scope,
      execute: (_, { slowLog, client }) => integer(slowLog.list(client).length),
    },
    reset: { arity: 2, help: ['', 'Delete all entries.'], scope, execute: reset },
  },
  { permission: 'user', subcommandPermissions: new Map([['reset', 'operate']]) },
);

/** Monitoring tools poll LATENCY. It answers as Redis does with its monitor and tracking off. */
export const latencyCommand = defineContainer(
  define,
  'latency',
  {
    latest: { arity: 2, help: ['', 'Return no events: see /metrics.'], execute: () => array([]) },
    histogram: {
      arity: -2,
      help: ['[<command> ...]', 'Return no histograms.'],
      execute: () => ({ kind: 'map', entries: [] }),
    },
    history: { arity: 3, help: ['<event>', 'Return no samples.'], execute: () => array([]) },
    reset: { arity: -2, help: ['[<event> ...]', 'Return 0.'], execute: () => integer(0) },
  },
  { permission: 'user' },
);
