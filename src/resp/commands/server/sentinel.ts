/** The commands by which clients that are configured for Redis Sentinel find a node: SENTINEL and ROLE. */
import { nodeScope, type NodeCommand, type NodeHandler } from '../../definition/command.js';
import { arityError, toUpperCase, unknownSubcommandError } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { array, bulk, nilArray, type Reply } from '../../protocol/reply.js';
import { downAfterMs, type SentinelView, type SentinelInstance } from '../../sentinel/sentinel.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { role } from './replication.js';

const define = createCommandBuilder('server');

type Fields = Readonly<Record<string, string | number>>;

/** Formats the fields that all instances share, followed by `fields`. All values are strings. */
function formatInstance(
  sentinel: SentinelView,
  { node, host, port }: SentinelInstance,
  { name, flags, ...fields }: Fields & { readonly name: string; readonly flags: string },
): Reply {
  const all: Fields = {
    name,
    ip: host,
    port,
    runid: sentinel.getRunId(node),
    flags,
    'link-pending-commands': 0,
    'link-refcount': 1,
    'last-ping-sent': 0,
    'last-ok-ping-reply': 0,
    'last-ping-reply': 0,
    'down-after-milliseconds': downAfterMs,
    ...fields,
  };
  return {
    kind: 'map',
    entries: Object.entries(all).map(([field, value]) => [bulk(field), bulk(String(value))]),
  };
}

function master(sentinel: SentinelView): Reply {
  const instance = sentinel.describeMaster();
  return formatInstance(sentinel, instance, {
    name: sentinel.masterName,
    flags: instance.isDown ? 's_down,master' : 'master',
    'info-refresh': 0,
    'role-reported': 'master',
    'role-reported-time': 0,
    'config-epoch': 0,
    'num-slaves': sentinel.listReplicas().length,
    'num-other-sentinels': sentinel.listOtherSentinels().length,
    quorum: 1,
    'failover-timeout': 0,
    'parallel-syncs': 1,
  });
}

function sentinels(sentinel: SentinelView): Reply {
  // node-redis asks the next sentinel only after an error. Otherwise it would wait for this master.
  if (sentinel.describeMaster().isDown)
    throw new CommandError(
      'MASTERDOWN this node is starting, stopping or cut off from its cluster: ask another node',
    );
  return array(
    sentinel.listOtherSentinels().map((other) =>
      formatInstance(sentinel, other, {
        name: sentinel.getRunId(other.node),
        flags: other.isDown ? 's_down,sentinel,disconnected' : 'sentinel',
        'last-hello-message': 0,
        'voted-leader': '?',
        'voted-leader-epoch': 0,
      }),
    ),
  );
}

function getMasterAddress(sentinel: SentinelView): Reply {
  const { host, port, isDown } = sentinel.describeMaster();
  return isDown ? nilArray : array([bulk(host), bulk(String(port))]);
}

/** Lists only the read replicas, because clients verify a replica's role, and every other node is a master. */
function replicas(sentinel: SentinelView): Reply {
  const { host, port } = sentinel.describeMaster();
  return array(
    sentinel.listReplicas().map((replica) =>
      formatInstance(sentinel, replica, {
        name: `${replica.host}:${replica.port}`,
        flags: replica.isDown ? 's_down,slave,disconnected' : 'slave',
        'role-reported': 'slave',
        'master-link-down-time': 0,
        'master-link-status': replica.isDown ? 'err' : 'ok',
        'master-host': host,
        'master-port': port,
        'slave-priority': 0,
        'slave-repl-offset': 0,
      }),
    ),
  );
}

interface Subcommand {
  readonly takesName: boolean;
  readonly execute: (sentinel: SentinelView) => Reply;
  /** The reply for an unknown master name. The default is an error. */
  readonly unknownNameReply?: Reply;
}

const subcommands: ReadonlyMap<string, Subcommand> = new Map<string, Subcommand>([
  [
    'GET-MASTER-ADDR-BY-NAME',
    { takesName: true, execute: getMasterAddress, unknownNameReply: nilArray },
  ],
  ['MASTER', { takesName: true, execute: master }],
  ['MASTERS', { takesName: false, execute: (sentinel) => array([master(sentinel)]) }],
  ['REPLICAS', { takesName: true, execute: replicas }],
  ['SLAVES', { takesName: true, execute: replicas }],
  ['SENTINELS', { takesName: true, execute: sentinels }],
]);

const sentinelCommand: NodeHandler = ([first, ...names], { sentinel }) => {
  if (sentinel === undefined)
    throw new CommandError('ERR SENTINEL works only on the plain port: see --redis-plain-address');
  const name = toUpperCase(first);
  const subcommand = subcommands.get(name);
  if (subcommand === undefined)
    throw unknownSubcommandError(first, `SENTINEL ${[...subcommands.keys()].join(', ')}`);
  const { takesName, execute, unknownNameReply } = subcommand;
  if (names.length !== Number(takesName)) throw arityError(`sentinel|${name.toLowerCase()}`);
  if (!takesName || names[0]?.toString() === sentinel.masterName) return execute(sentinel);
  if (unknownNameReply !== undefined) return unknownNameReply;
  throw new CommandError('ERR No such master with that name');
};

export const sentinelCommands: readonly NodeCommand[] = [
  define.node('sentinel', -2, sentinelCommand, {
    permission: 'user',
    forbiddenInScripts: true,
    scope: nodeScope(
      'Each voting node names itself as the master, so that clients spread over the nodes. On the Sentinel port, all name the same',
    ),
  }),
  define.node('role', 1, role, { permission: 'user', forbiddenInScripts: true }),
];
