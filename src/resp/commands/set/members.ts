/** What commands on sets have in common. */
import { newCollection } from '../../../shard/values/collections.js';
import type { Keyspace } from '../../../shard/values/keyspace.js';
import type { SetValue } from '../../../shard/values/set-value.js';
import { bulk, type Reply } from '../../protocol/reply.js';
import { none } from '../support/command-builder.js';

/** The set of a key that is read or made smaller; an empty one where there is none. */
export function setOf(keys: Keyspace, key = none): SetValue {
  return keys.find(key, 'set') ?? newCollection('set');
}

export function membersReply(members: readonly Buffer[]): Reply {
  return { kind: 'set', items: members.map(bulk) };
}
