/** Maps Quorate's errors to Redis error replies, which clients classify by their first word. */
import { CertificateRequired } from '../../auth/access.js';
import type { KvError } from '../../runtime/errors.js';
import { WrongTypeError } from '../../shard/values/keyspace.js';
import { error, type Reply } from './reply.js';

/**
 * An error caused by the client, such as an invalid argument. The message is sent as the error
 * reply.
 */
export class CommandError extends Error {
  override readonly name = 'CommandError';
}

/** The placeholder reply for a command that was dropped because its connection is closing. It is never sent. */
export const connectionClosedReply = error('ERR the connection is closed');

/**
 * Converts a KvError to an error reply. TRYAGAIN and CLUSTERDOWN mean that nothing was applied, so
 * clients may retry the command. TIMEOUT also means that, but client libraries do not retry it, and so
 * add no load to a busy node.
 */
export function kvErrorToReply(failure: KvError, isRead: boolean): Reply {
  const { code, message, outcome } = failure;
  switch (code) {
    case 'KV_NOT_INTEGER':
      return error('ERR value is not an integer or out of range');
    case 'KV_OUT_OF_RANGE':
      return error('ERR increment or decrement would overflow');
    case 'KV_WRONG_TYPE':
      return error(new WrongTypeError().message);
    case 'KV_UNAUTHENTICATED':
      return error(
        failure instanceof CertificateRequired
          ? `DENIED ${message}`
          : 'NOAUTH Authentication required.',
      );
    case 'KV_FORBIDDEN':
      return error(`NOPERM ${message}`);
    default:
  }
  if (outcome === 'unknown' && !isRead)
    return error(`UNKNOWN the write may have been applied: read to find out (${message})`);
  switch (code) {
    case 'KV_DISK_FULL':
      return error(`OOM command not allowed: ${message}`);
    case 'KV_MOVING':
    case 'KV_OVERLOADED':
      return error(`TRYAGAIN ${message}`);
    case 'KV_DEADLINE':
      return error(`TIMEOUT nothing was applied: ${message}`);
    case 'KV_UNAVAILABLE':
    case 'KV_NOT_LEADER':
    case 'KV_WRONG_SHARD':
    case 'KV_UNKNOWN_OUTCOME':
      return error(`CLUSTERDOWN ${message}`);
    default:
      return error(`ERR ${message}`);
  }
}
