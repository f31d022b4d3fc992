/**
 * CLIENT, which names, lists and closes connections: those of the cluster on the plain port, and
 * those of this node on the cluster port.
 *
 * Invariant: a user without the permission `operate` neither sees nor closes a connection of
 * another user. To such a user, those connections do not exist.
 */
import type { RedisClientFilter, RedisClientLine } from '../../../proto/messages.js';
import { KiB, noBytes } from '../../runtime/bytes.js';
import type { ClientState } from '../clients/client-state.js';
import {
  clusterScope,
  connectionScope,
  type CommandContext,
  type NodeHandler,
} from '../definition/command.js';
import { describeClient } from '../clients/client-description.js';
import { toClientId } from '../clients/client-ids.js';
import {
  createVisibilityFilter,
  killClient,
  selectClients,
  unblockClient,
} from '../clients/client-selection.js';
import { defaultUserName } from '../clients/login.js';
import { parseCountArg, parseIntegerArg, syntaxError, toUpperCase } from '../protocol/arguments.js';
import { CommandError } from '../protocol/errors.js';
import { bulk, error, integer, nil, ok } from '../protocol/reply.js';
import { trackingSubcommands } from './client-tracking.js';
import { createCommandBuilder } from './support/command-builder.js';
import { defineContainer } from './support/subcommands.js';

/** Limits each text that a client chooses, and with it the size of the reply of CLIENT LIST. */
const labelBytesMax = KiB;
/** CLIENT STALENESS accepts up to an hour. */
const stalenessMsMax = 3_600_000;

/** Validates a text for CLIENT LIST, in which a space or a line break would forge other fields. */
function parseLabel(arg: Buffer | undefined, subject: string): string {
  const text = arg?.toString('latin1') ?? '';
  if (/[^!-~]/.test(text))
    throw new CommandError(`ERR ${subject} cannot contain spaces, newlines or special characters.`);
  if (text.length > labelBytesMax)
    throw new CommandError(`ERR ${subject} cannot be longer than ${labelBytesMax} bytes.`);
  return text;
}

export const parseClientName = (arg: Buffer | undefined): string => parseLabel(arg, 'Client names');

/** Nodes replicate on their peer ports, so no Redis connection is a master or a replica. */
function parseClientType(arg: Buffer): string {
  const type = toUpperCase(arg).toLowerCase();
  if (['normal', 'pubsub', 'master', 'replica', 'slave'].includes(type)) return type;
  throw new CommandError(`ERR Unknown client type '${arg.toString('latin1', 0, 128)}'`);
}

function parseListFilter([option, ...values]: readonly Buffer[]): Partial<RedisClientFilter> {
  const [value] = values;
  if (option === undefined) return {};
  if (toUpperCase(option) === 'TYPE' && value !== undefined && values.length === 1)
    return { types: [parseClientType(value)] };
  if (toUpperCase(option) !== 'ID' || value === undefined) throw new CommandError(syntaxError);
  const ids = values.map((arg) => toClientId(parseIntegerArg(arg, 'ERR Invalid client ID')));
  return { ids: [...new Set(ids)] };
}

const list: NodeHandler = async (args, { client, clients, peers, store }) => {
  const filter = { ...createVisibilityFilter(client.login), ...parseListFilter(args) };
  const nowMs = store.monotonicMs();
  const local = selectClients(clients, filter, nowMs).map((each) => describeClient(each, nowMs));
  const remote = (await peers?.clients.list(filter, store.limits.largeReplyBytesMax)) ?? [];
  // As in Redis, the lines have the order of the given ids, or else the oldest comes first.
  const positions = new Map(filter.ids.map((id, position) => [id, position]));
  const rank = ({ id }: RedisClientLine): number => positions.get(id) ?? id;
  const lines = [...local, ...remote].sort((one, other) => rank(one) - rank(other));
  return bulk(lines.map(({ text }) => text).join(''));
};

const info: NodeHandler = (_, { clients, client, store }) => {
  const own = clients.find(client.id);
  return bulk(own === undefined ? '' : describeClient(own, store.monotonicMs()).text);
};

function checkUserExists(name: string, { accessControl, client }: CommandContext): void {
  const users = accessControl.options.permissions()?.users ?? [];
  const exists = name === defaultUserName || users.some((user) => user.name === name);
  // Only a caller who may see the user's connections learns whether the user exists.
  if (!exists && client.login.createOwnerFilter()(name))
    throw new CommandError(`ERR No such user '${name.slice(0, 128)}'`);
}

function parseKillFilter(
  option: string,
  value: Buffer,
  context: CommandContext,
): Partial<RedisClientFilter> {
  // No address or user name is this long, and the filter must fit in a call to another node.
  const text = value.toString('latin1', 0, labelBytesMax);
  switch (option) {
    case 'ID':
      return {
        ids: [toClientId(parseCountArg(value, 1, 'ERR client-id should be greater than 0'))],
      };
    case 'TYPE':
      return { types: [parseClientType(value)] };
    case 'ADDR':
      return { addresses: [text] };
    case 'LADDR':
      return { localAddresses: [text] };
    case 'USER':
      checkUserExists(text, context);
      return { users: [text] };
    case 'MAXAGE': {
      const seconds = parseIntegerArg(value, 'ERR maxage is not an integer or out of range');
      if (seconds <= 0) throw new CommandError('ERR maxage should be greater than 0');
      return { ageSecondsMin: Math.min(seconds, Number.MAX_SAFE_INTEGER) };
    }
    case 'SKIPME':
      if (toUpperCase(value) === 'NO') return { skippedId: 0 };
      if (toUpperCase(value) === 'YES') return { skippedId: context.client.id };
  }
  throw new CommandError(syntaxError);
}

/** Closes the connections that meet all conditions, and returns their number. */
async function killClients(
  conditions: Partial<RedisClientFilter>,
  { client, clients, peers, store }: CommandContext,
): Promise<number> {
  const filter = { ...createVisibilityFilter(client.login), ...conditions };
  const victims = selectClients(clients, filter, store.monotonicMs());
  for (const victim of victims) {
    // The caller still receives the reply of this command.
    if (victim.id === client.id) victim.isClosing = true;
    else killClient(victim);
  }
  return victims.length + ((await peers?.clients.kill(filter)) ?? 0);
}

const kill: NodeHandler = async (args, context) => {
  if (args.length === 1) {
    const conditions = parseKillFilter('ADDR', args[0] ?? noBytes, context);
    return (await killClients(conditions, context)) > 0 ? ok : error('ERR No such client');
  }
  // As in Redis, a repeated option replaces the earlier one.
  const conditions: Partial<RedisClientFilter> = { skippedId: context.client.id };
  for (let index = 0; index < args.length; index += 2) {
    const [option, value] = [toUpperCase(args[index]), args[index + 1]];
    if (value === undefined) throw new CommandError(syntaxError);
    Object.assign(conditions, parseKillFilter(option, value, context));
  }
  return integer(await killClients(conditions, context));
};

const unblock: NodeHandler = async ([id, arg, ...extra], { clients, peers }) => {
  const reason = arg === undefined ? 'TIMEOUT' : toUpperCase(arg);
  if (extra.length > 0) throw new CommandError(syntaxError);
  if (reason !== 'TIMEOUT' && reason !== 'ERROR')
    throw new CommandError('ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR');
  const request = { id: toClientId(parseIntegerArg(id)), withError: reason === 'ERROR' };
  const isUnblocked =
    (await unblockClient(clients, request)) || (await peers?.clients.unblock(request)) === true;
  return integer(Number(isUnblocked));
};

function parseChoice<T extends string>(arg: Buffer | undefined, choices: readonly T[]): T {
  const choice = choices.find((each) => each === arg?.toString('latin1').toLowerCase());
  if (choice === undefined) throw new CommandError(syntaxError);
  return choice;
}

function setInfo([attribute = noBytes, value]: readonly Buffer[], { details }: ClientState): void {
  const name = attribute.toString('latin1', 0, 128);
  if (toUpperCase(attribute) === 'LIB-NAME') details.libraryName = parseLabel(value, name);
  else if (toUpperCase(attribute) === 'LIB-VER') details.libraryVersion = parseLabel(value, name);
  else throw new CommandError(`ERR Unrecognized option '${name}'`);
}

function setStaleness([arg = noBytes]: readonly Buffer[], client: ClientState): void {
  const text = arg.toString('latin1', 0, 128);
  const maxStalenessMs = Number(text);
  if (!/^\d+$/.test(text) || maxStalenessMs > stalenessMsMax)
    throw new CommandError(
      `ERR staleness must be 1 to ${stalenessMsMax} milliseconds, or 0 for linearizable reads`,
    );
  client.staleLevel = maxStalenessMs === 0 ? undefined : { kind: 'stale', maxStalenessMs };
}

/** Creates the handler of a subcommand that changes the caller's connection and replies OK. */
function createSetter(change: (args: readonly Buffer[], client: ClientState) => void): NodeHandler {
  return (args, { client }) => {
    change(args, client);
    return ok;
  };
}

export const clientCommand = defineContainer(
  createCommandBuilder('connection'),
  'client',
  {
    id: {
      arity: 2,
      help: ['', 'Return the id of this connection.'],
      execute: (_, { client }) => integer(client.id),
    },
    getname: {
      arity: 2,
      help: ['', 'Return the name of this connection.'],
      execute: (_, { client }) => (client.name === '' ? nil : bulk(client.name)),
    },
    setname: {
      arity: 3,
      help: ['<name>', 'Name this connection.'],
      execute: createSetter(([name], client) => (client.name = parseClientName(name))),
    },
    setinfo: {
      arity: 4,
      help: ['(LIB-NAME|LIB-VER) <value>', 'Record the client library of this connection.'],
      execute: createSetter(setInfo),
    },
    ...trackingSubcommands,
    info: { arity: 2, help: ['', 'Describe this connection.'], execute: info },
    list: {
      arity: -2,
      help: ['[TYPE (NORMAL|PUBSUB) | ID <id> ...]', 'Describe the connections.'],
      hasLargeReply: true,
      scope: clusterScope,
      execute: list,
    },
    kill: {
      arity: -3,
      help: [
        '<ip:port> | (ID|TYPE|ADDR|LADDR|USER|MAXAGE|SKIPME) <value> ...',
        'Close the connections that match all filters.',
      ],
      runsAlone: true,
      scope: clusterScope,
      execute: kill,
    },
    unblock: {
      arity: -3,
      help: ['<id> [TIMEOUT|ERROR]', 'End the blocking command of a connection.'],
      runsAlone: true,
      scope: clusterScope,
      execute: unblock,
    },
    reply: {
      arity: 3,
      help: ['(ON|OFF|SKIP)', 'Send all replies, none, or all but the next.'],
      forbiddenInMulti: true,
      execute: createSetter(([mode], { replyMode }) => {
        replyMode.set(parseChoice(mode, ['on', 'off', 'skip']));
      }),
    },
    staleness: {
      arity: 3,
      help: ['<milliseconds>', 'Let reads see a state of this age. With 0, they are linearizable.'],
      // The earlier reads of a pipeline must keep the level with which they were sent.
      runsAlone: true,
      forbiddenInMulti: true,
      execute: createSetter(setStaleness),
    },
    'no-evict': {
      arity: 3,
      help: ['(ON|OFF)', 'Set the flag e. Clients are never evicted.'],
      execute: createSetter(([mode], { details }) => {
        details.isNoEvict = parseChoice(mode, ['on', 'off']) === 'on';
      }),
    },
    'no-touch': {
      arity: 3,
      help: ['(ON|OFF)', 'Set the flag T. Keys have no access time.'],
      execute: createSetter(([mode], { details }) => {
        details.isNoTouch = parseChoice(mode, ['on', 'off']) === 'on';
      }),
    },
  },
  {
    permission: 'user',
    scope: connectionScope,
    // CLIENT UNBLOCK needs the operator permission, because it interrupts another client's command.
    subcommandPermissions: new Map([['unblock', 'operate']]),
    forbiddenInScripts: true,
  },
);
