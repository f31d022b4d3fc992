/** The errors of requests that break gRPC's own protocol. Its table of status codes gives their statuses. */
import { KvError, messageOf } from '../errors.js';

/** A KV_INVALID whose gRPC status is not INVALID_ARGUMENT. */
export class ProtocolError extends KvError {
  /** INTERNAL stands for a message that cannot be read, and UNIMPLEMENTED for a wrong number of messages. */
  readonly status: 'INTERNAL' | 'UNIMPLEMENTED';

  constructor(status: ProtocolError['status'], message: string) {
    super(message, { code: 'KV_INVALID', outcome: 'notApplied' });
    this.status = status;
  }
}

export function malformedProtobufError(cause: unknown): KvError {
  return new ProtocolError('INTERNAL', `malformed protobuf: ${messageOf(cause)}`);
}
