/** Helpers that the set commands share. */
import { newCollection } from '../../../shard/values/collections.js';
import type { Keyspace } from '../../../shard/values/keyspace.js';
import type { SetValue } from '../../../shard/values/set-value.js';
import { bulk, type Reply } from '../../protocol/reply.js';
import { none } from '../support/command-builder.js';

/**
 * Returns the set at a key, or an empty set if the key is missing. The key is not created, so
 * callers may only read or delete members.
 */
export function setOf(keys: Keyspace, key = none): SetValue {
  return keys.find(key, 'set') ?? newCollection('set');
}

export function membersReply(members: readonly Buffer[]): Reply {
  return { kind: 'set', items: members.map(bulk) };
}
