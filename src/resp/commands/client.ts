/**
 * CLIENT, which names, lists and closes the connections of this node.
 *
 * Invariant: a user without the permission `operate` neither sees nor closes a connection of
 * another user (rule D120). To such a user, those connections do not exist.
 */
import { KiB, noBytes } from '../../bytes.js';
import {
  CommandError,
  type ClientState,
  type CommandContext,
  type ConnectedClient,
  type NodeHandler,
} from '../command.js';
import { formatEndpoint } from '../connection/client-registry.js';
import { defaultUserName } from '../connection/login.js';
import { parseCountArg, parseIntegerArg, syntaxError, toUpperCase } from '../protocol/arguments.js';
import { bulk, error, integer, nil, nilArray, ok, type Reply } from '../protocol/reply.js';
import { trackingSubcommands } from '../tracking/tracking-commands.js';
import { createCommandBuilder } from './support/command-builder.js';
import { defineContainer } from './support/subcommands.js';

type ClientFilter = (client: ConnectedClient) => boolean;

/** Limits each text that a client chooses, and with it the size of the reply of CLIENT LIST. */
const labelBytesMax = KiB;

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

function listVisibleClients({ clients, client }: CommandContext): readonly ConnectedClient[] {
  const isVisible = client.login.createOwnerFilter();
  return clients.list().filter(({ login }) => isVisible(login.user));
}

function formatFlags(client: ConnectedClient): string {
  const flags = {
    O: client.isMonitor,
    P: client.subscriptions.isActive,
    x: client.transaction.queueSize !== undefined,
    b: client.isBlocked,
    t: client.tracking.settings !== undefined,
    R: client.tracking.isRedirectBroken,
    B: client.tracking.settings?.mode === 'bcast',
    c: client.isClosing,
    r: client.readsReplicas,
    e: client.details.isNoEvict,
    T: client.details.isNoTouch,
  };
  const letters = Object.entries(flags).flatMap(([letter, isSet]) => (isSet ? [letter] : []));
  return letters.join('') || 'N';
}

/** Formats one line of CLIENT LIST. The fields of Redis' preallocated buffers are always 0. */
function formatClient(client: ConnectedClient, nowMs: number): string {
  const { socket, details, subscriptions, buffers } = client;
  const { commands = -1, bytes: multiBytes = 0 } = client.transaction.queueSize ?? {};
  const fields = {
    id: client.id,
    addr: formatEndpoint(socket, 'remote'),
    laddr: formatEndpoint(socket, 'local'),
    // Node.js has no public way to get a socket's descriptor. Redis shows -1 for a client without one.
    fd: -1,
    name: client.name,
    age: Math.floor((nowMs - details.connectedAtMs) / 1000),
    idle: Math.floor((nowMs - details.lastInputAtMs) / 1000),
    flags: formatFlags(client),
    db: client.database,
    sub: subscriptions.count('channel'),
    psub: subscriptions.count('pattern'),
    ssub: subscriptions.count('shard'),
    multi: commands,
    watch: client.transaction.watchedCount,
    qbuf: buffers.inputBytes,
    'qbuf-free': 0,
    'argv-mem': 0,
    'multi-mem': multiBytes,
    rbs: 0,
    rbp: 0,
    obl: 0,
    oll: buffers.replies,
    omem: buffers.replyBytes,
    'tot-mem': buffers.inputBytes + multiBytes + buffers.replyBytes,
    events: `${socket.isPaused() ? '' : 'r'}${socket.writableLength > 0 ? 'w' : ''}`,
    cmd: details.lastCommand,
    user: client.login.user ?? defaultUserName,
    redir: client.tracking.redirectId,
    resp: client.version,
    'lib-name': details.libraryName,
    'lib-ver': details.libraryVersion,
  };
  const pairs = Object.entries(fields).map(([name, value]) => `${name}=${value}`);
  return `${pairs.join(' ')}\n`;
}

function formatClients(clients: readonly ConnectedClient[], { store }: CommandContext): Reply {
  const nowMs = store.monotonicMs();
  return bulk(clients.map((client) => formatClient(client, nowMs)).join(''));
}

/** Nodes replicate on their peer ports, so no Redis connection is a master or a replica. */
function parseTypeFilter(arg: Buffer): ClientFilter {
  const type = toUpperCase(arg);
  if (type === 'NORMAL') return ({ subscriptions }) => !subscriptions.isActive;
  if (type === 'PUBSUB') return ({ subscriptions }) => subscriptions.isActive;
  if (['MASTER', 'REPLICA', 'SLAVE'].includes(type)) return () => false;
  throw new CommandError(`ERR Unknown client type '${arg.toString('latin1', 0, 128)}'`);
}

const list: NodeHandler = ([option, ...values], context) => {
  const clients = listVisibleClients(context);
  const [value] = values;
  if (option === undefined) return formatClients(clients, context);
  if (toUpperCase(option) === 'TYPE' && value !== undefined && values.length === 1)
    return formatClients(clients.filter(parseTypeFilter(value)), context);
  if (toUpperCase(option) !== 'ID' || value === undefined) throw new CommandError(syntaxError);
  const clientsById = new Map(clients.map((client) => [client.id, client]));
  const ids = values.map((arg) => parseIntegerArg(arg, 'ERR Invalid client ID'));
  return formatClients(
    [...new Set(ids)].flatMap((id) => clientsById.get(id) ?? []),
    context,
  );
};

const info: NodeHandler = (_, context) => {
  const own = context.clients.find(context.client.id);
  return formatClients(own === undefined ? [] : [own], context);
};

function parseUserFilter(name: string, { accessControl, client }: CommandContext): ClientFilter {
  const users = accessControl?.options.permissions()?.users ?? [];
  const exists = name === defaultUserName || users.some((user) => user.name === name);
  // Only a caller who may see the user's connections learns whether the user exists.
  if (!exists && client.login.createOwnerFilter()(name))
    throw new CommandError(`ERR No such user '${name.slice(0, 128)}'`);
  return ({ login }) => (login.user ?? defaultUserName) === name;
}

function parseKillFilter(option: string, value: Buffer, context: CommandContext): ClientFilter {
  const text = value.toString('latin1');
  switch (option) {
    case 'ID': {
      const wanted = parseCountArg(value, 1, 'ERR client-id should be greater than 0');
      return ({ id }) => id === wanted;
    }
    case 'TYPE':
      return parseTypeFilter(value);
    case 'ADDR':
      return ({ socket }) => formatEndpoint(socket, 'remote') === text;
    case 'LADDR':
      return ({ socket }) => formatEndpoint(socket, 'local') === text;
    case 'USER':
      return parseUserFilter(text, context);
    case 'MAXAGE': {
      const seconds = parseIntegerArg(value, 'ERR maxage is not an integer or out of range');
      if (seconds <= 0) throw new CommandError('ERR maxage should be greater than 0');
      return ({ details }) => context.store.monotonicMs() - details.connectedAtMs >= seconds * 1000;
    }
    case 'SKIPME':
      if (toUpperCase(value) === 'NO') return () => true;
      if (toUpperCase(value) === 'YES') return ({ id }) => id !== context.client.id;
  }
  throw new CommandError(syntaxError);
}

/** Closes the connections that match all filters, and returns their number. */
function killClients(filters: readonly ClientFilter[], context: CommandContext): number {
  const victims = listVisibleClients(context).filter((client) =>
    filters.every((matches) => matches(client)),
  );
  for (const victim of victims) {
    // The caller still receives the reply of this command.
    if (victim.id === context.client.id) victim.isClosing = true;
    else {
      victim.abortBlockedCommand();
      victim.socket.destroy();
    }
  }
  return victims.length;
}

const kill: NodeHandler = (args, context) => {
  if (args.length === 1) {
    const filter = parseKillFilter('ADDR', args[0] ?? noBytes, context);
    return killClients([filter], context) > 0 ? ok : error('ERR No such client');
  }
  // As in Redis, a repeated option replaces the earlier one.
  const filters = new Map([['SKIPME', parseKillFilter('SKIPME', Buffer.from('YES'), context)]]);
  for (let index = 0; index < args.length; index += 2) {
    const [option, value] = [toUpperCase(args[index]), args[index + 1]];
    if (value === undefined) throw new CommandError(syntaxError);
    filters.set(option, parseKillFilter(option, value, context));
  }
  return integer(killClients([...filters.values()], context));
};

const unblock: NodeHandler = async ([id, arg, ...extra], { clients }) => {
  const reason = arg === undefined ? 'TIMEOUT' : toUpperCase(arg);
  if (extra.length > 0) throw new CommandError(syntaxError);
  if (reason !== 'TIMEOUT' && reason !== 'ERROR')
    throw new CommandError('ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR');
  const reply =
    reason === 'ERROR' ? error('UNBLOCKED client unblocked via CLIENT UNBLOCK') : nilArray;
  return integer((await clients.find(parseIntegerArg(id))?.unblock(reply)) === true ? 1 : 0);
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
      help: ['[TYPE (NORMAL|PUBSUB) | ID <id> ...]', 'Describe the connections of this node.'],
      hasLargeReply: true,
      execute: list,
    },
    kill: {
      arity: -3,
      help: [
        '<ip:port> | (ID|TYPE|ADDR|LADDR|USER|MAXAGE|SKIPME) <value> ...',
        'Close the connections of this node that match all filters.',
      ],
      execute: kill,
    },
    unblock: {
      arity: -3,
      help: ['<id> [TIMEOUT|ERROR]', 'End the blocking command of a connection.'],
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
    // CLIENT UNBLOCK needs the operator permission, because it interrupts another client's command.
    subcommandPermissions: new Map([['unblock', 'operate']]),
    forbiddenInScripts: true,
  },
);
