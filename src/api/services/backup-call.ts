/**
 * Serves the Read RPC of backups on the unary endpoint. Relaying its large replies through grpc-js
 * would double the time that a backup takes from the event loop.
 */
import type { ReadViewReply } from '../../../proto/messages.js';
import type { UnaryMethod } from '../../router/unary.js';
import { rpc } from '../../wire/rpc.js';
import { toKvError } from '../../wire/status.js';
import type { AdminMethods } from '../grpc/grpc-js/grpc-js-server.js';

const { request: requests, reply: replies } = rpc.readView;

export function createBackupReadHandler({ Read: read }: AdminMethods): UnaryMethod {
  const executeRead = async (bytes: Uint8Array): Promise<Uint8Array> =>
    // The cast is safe, because the Read handler always returns this reply type.
    replies.encode((await read?.(requests.decode(bytes), false)) as ReadViewReply);
  return (bytes, _call, done) => {
    executeRead(bytes).then(
      (reply) => {
        done(undefined, reply);
      },
      (error: unknown) => {
        done(toKvError(error), undefined);
      },
    );
  };
}
