/** The line that CLIENT LIST and CLIENT INFO show for a connection. */
import type { RedisClientLine } from '../../../proto/messages.js';
import { formatEndpoint } from './client-registry.js';
import type { ConnectedClient } from './client-state.js';
import { defaultUserName } from './login.js';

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
export function describeClient(client: ConnectedClient, nowMs: number): RedisClientLine {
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
  return { id: client.id, text: `${pairs.join(' ')}\n` };
}
