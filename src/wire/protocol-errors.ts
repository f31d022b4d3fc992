/** The error for a request that violates the gRPC protocol. The gRPC specification prescribes its status. */
import { KvError, type Outcome } from '../runtime/errors.js';

/** A KV_INVALID whose gRPC status is not INVALID_ARGUMENT. */
export class ProtocolError extends KvError {
  /** INTERNAL stands for a message that cannot be read, and UNIMPLEMENTED for a wrong number of messages. */
  readonly status: 'INTERNAL' | 'UNIMPLEMENTED';

  constructor(status: ProtocolError['status'], message: string, outcome: Outcome = 'notApplied') {
    super(message, { code: 'KV_INVALID', outcome });
    this.status = status;
  }
}
