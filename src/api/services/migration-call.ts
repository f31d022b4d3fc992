/**
 * Serves the StepMigration RPC on the unary endpoint. grpc-js limits every message to the size of a
 * client request, and a migration chunk that carries a maximum-size change can exceed that.
 */
import type { StepMigrationReply } from '../../../proto/messages.js';
import type { AdminMethods } from '../grpc/grpc-js/grpc-js-server.js';
import { toKvError } from '../../wire/status.js';
import type { UnaryMethod } from '../../router/unary.js';
import { rpc } from '../../wire/rpc.js';

const { request: requests, reply: replies } = rpc.stepMigration;

export function createStepMigrationHandler({ StepMigration: step }: AdminMethods): UnaryMethod {
  return (bytes, call, done) => {
    call.mayHaveApplied = true;
    executeStep(bytes, call.forwarded).then(
      (reply) => {
        done(undefined, reply);
      },
      (error: unknown) => {
        done(toKvError(error), undefined);
      },
    );
  };

  async function executeStep(bytes: Uint8Array, forwarded: boolean): Promise<Uint8Array> {
    const reply = await step?.(requests.decode(bytes), forwarded);
    // The cast is safe, because the StepMigration handler always returns this reply type.
    return replies.encode(reply as StepMigrationReply);
  }
}
