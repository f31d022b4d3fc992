/** Commands on the connection and the node itself. */
import { integerIn, upper, wrongNumber } from '../arguments.js';
import {
  CommandError,
  noKeys,
  type Caller,
  type CommandContext,
  type NodeCommand,
} from '../command.js';
import { info, redisVersion } from '../node-facts.js';
import { array, bulk, error, integer, nil, nilArray, ok, type Reply } from '../reply.js';

function hello({ caller, cluster }: CommandContext, words: readonly Buffer[]): Reply {
  const [version, ...options] = words.map((word) => word.toString('latin1').toUpperCase());
  if (version !== undefined && version !== '2' && version !== '3')
    return error('NOPROTO unsupported protocol version');
  for (let at = 0; at < options.length; at++) {
    if (options[at] === 'SETNAME' && at + 1 < options.length)
      caller.name = words[++at + 1]?.toString('utf8') ?? '';
    else if (options[at] === 'AUTH' && at + 2 < options.length) {
      const reply = auth(caller, words.slice(at + 2, at + 4));
      if (reply.kind === 'error') return reply;
      at += 2;
    } else throw new CommandError('ERR syntax error in HELLO');
  }
  if (!isKnown(caller)) return error(helloNeedsAuth);
  if (version !== undefined) caller.version = version === '3' ? 3 : 2;
  const fields: Readonly<Record<string, Reply>> = {
    server: bulk('redis'),
    version: bulk(redisVersion),
    proto: integer(caller.version),
    id: integer(caller.id),
    mode: bulk(cluster === undefined ? 'standalone' : 'cluster'),
    role: bulk('master'),
    modules: array([]),
  };
  return {
    kind: 'map',
    entries: Object.entries(fields).map(([name, value]) => [bulk(name), value]),
  };
}

/** Clients compare this text, and continue. */
const noPassword =
  'ERR AUTH <password> called without any password configured for the default user. ' +
  'Are you sure your configuration is correct?';

const wrongPassword = error('WRONGPASS invalid username-password pair or user is disabled.');

const helloNeedsAuth =
  'NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> ' +
  'option can be used to authenticate the client and select the RESP protocol version at the same time';

/**
 * `AUTH USER TOKEN`, or `AUTH TOKEN`. While rights are off, any password of the default user is right, as in Redis: a
 * token counts once they are on.
 */
function auth({ login }: Caller, words: readonly Buffer[]): Reply {
  const [first = '', second] = words.map((word) => word.toString('latin1'));
  if (!login.isNeeded && second === undefined) return error(noPassword);
  const [user, token] = second === undefined ? ['default', first] : [first, second];
  return login.enter(user, token) ? ok : wrongPassword;
}

function isKnown({ login }: Caller): boolean {
  try {
    login.access();
    return true;
  } catch {
    return false;
  }
}

function acl({ caller }: CommandContext, [action]: readonly Buffer[]): Reply {
  if (upper(action) === 'WHOAMI') return bulk(caller.login.name);
  throw new CommandError(
    'ERR unknown subcommand. Try ACL WHOAMI; `quorate auth` changes users and rights.',
  );
}

/** Ends the wait of a client for a value, as if its time was over, or with an error. */
async function unblock(
  { unblock: end }: CommandContext,
  [id, word]: readonly Buffer[],
): Promise<Reply> {
  const client = integerIn(id);
  const reason = word === undefined ? 'TIMEOUT' : upper(word);
  if (reason !== 'TIMEOUT' && reason !== 'ERROR')
    throw new CommandError('ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR');
  const reply =
    reason === 'ERROR' ? error('UNBLOCKED client unblocked via CLIENT UNBLOCK') : nilArray;
  return integer((await end?.(client, reply)) === true ? 1 : 0);
}

function client(context: CommandContext, words: readonly Buffer[]): Reply | Promise<Reply> {
  const { caller } = context;
  const [action = '', value = Buffer.alloc(0)] = words;
  switch (action.toString('latin1').toUpperCase()) {
    case 'ID':
      return integer(caller.id);
    case 'GETNAME':
      return caller.name === '' ? nil : bulk(caller.name);
    case 'SETNAME':
      if (/[^!-~]/.test(value.toString('latin1')))
        throw new CommandError(
          'ERR Client names cannot contain spaces, newlines or special characters.',
        );
      caller.name = value.toString('latin1');
      return ok;
    case 'SETINFO':
    case 'NO-EVICT':
    case 'NO-TOUCH':
      return ok;
    case 'UNBLOCK':
      return unblock(context, words.slice(1));
    case 'INFO':
      return bulk(infoOf(caller));
    default:
      throw new CommandError(
        `ERR unknown subcommand '${action.toString('latin1').slice(0, 128)}'. Try CLIENT ID, GETNAME, SETNAME, UNBLOCK or INFO.`,
      );
  }
}

const infoOf = ({ id, name, version }: Caller): string =>
  `id=${id} name=${name} db=0 resp=${version}`;

function time({ wallMs }: CommandContext): Reply {
  const now = wallMs();
  const microseconds = Math.floor((now % 1000) * 1000);
  return array([bulk(String(Math.floor(now / 1000))), bulk(String(microseconds))]);
}

const local = (
  name: string,
  arity: number,
  run: (context: CommandContext, words: readonly Buffer[]) => Reply | Promise<Reply>,
): NodeCommand => ({
  name,
  arity,
  flags: ['fast'],
  keys: noKeys,
  run: (words, context) => run(context, words),
});

export const connectionCommands: readonly NodeCommand[] = [
  local('ping', -1, ({ caller }, [text, ...more]) => {
    if (more.length > 0) throw wrongNumber('ping');
    if (caller.version === 2 && caller.listening.isActive)
      return array([bulk('pong'), bulk(text ?? '')]);
    return text === undefined ? { kind: 'status', text: 'PONG' } : bulk(text);
  }),
  local('echo', 2, (_, [text]) => bulk(text ?? '')),
  local('hello', -1, hello),
  local('client', -2, client),
  { name: 'info', arity: -1, flags: ['fast'], keys: noKeys, run: info },
  local('time', 1, time),
  local('select', 2, (_, [database]) =>
    database?.toString('latin1') === '0'
      ? ok
      : error('ERR DB index is out of range: there is only 0'),
  ),
  local('auth', -2, ({ caller }, words) => auth(caller, words)),
  local('acl', -2, acl),
  local('quit', -1, ({ caller }) => {
    caller.isLeaving = true;
    return ok;
  }),
  local('multi', 1, ({ caller }) => caller.transaction.begin()),
  local('exec', 1, () => error('ERR EXEC without MULTI')),
  local('discard', 1, ({ caller }) => caller.transaction.discard()),
  local('unwatch', 1, ({ caller }) => {
    caller.transaction.unwatch();
    return ok;
  }),
  local('reset', 1, ({ caller }) => {
    caller.transaction.forget();
    caller.listening.endAll();
    caller.version = 2;
    caller.name = '';
    caller.readsReplicas = false;
    caller.login.leave();
    return { kind: 'status', text: 'RESET' };
  }),
];
