/** What a command of the plain port can ask of the other nodes. redis-peers.ts implements it. */
import type {
  RedisClientFilter,
  RedisClientLine,
  UnblockRedisClientRequest,
} from '../../../proto/messages.js';
import type { ScanCursors } from '../store/scan-cursors.js';
import type { RedirectTarget } from '../tracking/client-tracking.js';
import type { ScriptReplicator } from './script-replicator.js';
import type { SubscriptionReplicator } from './subscription-replicator.js';

export interface Peers {
  readonly subscriptions: Pick<SubscriptionReplicator, 'waitUntilReplicated' | 'waitForCopies'>;
  readonly scripts: Pick<
    ScriptReplicator,
    'load' | 'flush' | 'findLoadedSource' | 'fetchSource' | 'findOnOtherNodes'
  >;
  readonly clients: PeerClients;
  readonly cursors: ScanCursors;
  readonly redirects: { createTarget(node: number, id: number): RedirectTarget };
}

/** The connections of the other nodes. An unresponsive node counts as having none. */
export interface PeerClients {
  /** Returns the lines of CLIENT LIST. Throws CommandError if they exceed `bytesMax`. */
  list(filter: RedisClientFilter, bytesMax: number): Promise<readonly RedisClientLine[]>;
  /** Returns a node that has a connection which matches the filter, if any has. */
  findNode(filter: RedisClientFilter): Promise<number | undefined>;
  /** Closes the connections that match the filter, and returns their number. */
  kill(filter: RedisClientFilter): Promise<number>;
  /** Resolves to true if the connection was blocked, and has received the timeout or the error. */
  unblock(request: UnblockRedisClientRequest): Promise<boolean>;
}
