/**
 * Selects, closes and unblocks the connections of this node, for a CLIENT command that this node or
 * another has received. The filter is a message, so that every node applies the same one.
 */
import type { RedisClientFilter, UnblockRedisClientRequest } from '../../../proto/messages.js';
import { error, nilArray } from '../protocol/reply.js';
import { formatEndpoint, type ClientRegistry } from './client-registry.js';
import type { ConnectedClient } from './client-state.js';
import { defaultUserName, type Login } from './login.js';

/** Returns the filter for all connections that a user may see. */
export function createVisibilityFilter(login: Login): RedisClientFilter {
  const owner = login.findVisibleOwner();
  return {
    ids: [],
    types: [],
    addresses: [],
    localAddresses: [],
    users: [],
    owners: owner === undefined ? [] : [owner],
    ageSecondsMin: 0,
    skippedId: 0,
  };
}

const allows = (values: readonly string[], getValue: () => string | undefined): boolean =>
  values.length === 0 || values.some((value) => value === getValue());

/** Returns the connections that match the filter: in the order of its ids, or else oldest first. */
export function selectClients(
  clients: ClientRegistry,
  filter: RedisClientFilter,
  nowMs: number,
): readonly ConnectedClient[] {
  const { ids } = filter;
  const candidates =
    ids.length === 0 ? clients.list() : ids.flatMap((id) => clients.find(id) ?? []);
  return candidates.filter(
    ({ id, login, socket, subscriptions, details }) =>
      id !== filter.skippedId &&
      nowMs - details.connectedAtMs >= filter.ageSecondsMin * 1000 &&
      allows(filter.owners, () => login.user) &&
      allows(filter.users, () => login.user ?? defaultUserName) &&
      allows(filter.types, () => (subscriptions.isActive ? 'pubsub' : 'normal')) &&
      allows(filter.addresses, () => formatEndpoint(socket, 'remote')) &&
      allows(filter.localAddresses, () => formatEndpoint(socket, 'local')),
  );
}

export function killClient(victim: ConnectedClient): void {
  victim.abortBlockedCommand();
  victim.socket.destroy();
}

/** Resolves to true if the connection was blocked, and has received the timeout or the error. */
export async function unblockClient(
  clients: ClientRegistry,
  { id, withError }: UnblockRedisClientRequest,
): Promise<boolean> {
  const reply = withError ? error('UNBLOCKED client unblocked via CLIENT UNBLOCK') : nilArray;
  return (await clients.find(id)?.unblock(reply)) === true;
}
