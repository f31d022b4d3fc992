/** Decodes the protobuf message of a request, so that all RPCs reject a malformed one in the same way. */
import type { Codec } from '../../proto/definitions.js';
import { messageOf } from '../runtime/errors.js';
import { ProtocolError } from './protocol-errors.js';

/**
 * Decodes a request of an RPC. If it is malformed, this throws KV_INVALID with the gRPC status
 * INTERNAL, as gRPC's table of status codes requires.
 */
export function decodeRequest<T>(
  method: { readonly request: Pick<Codec<T>, 'decode'> },
  bytes: Uint8Array,
): T {
  try {
    return method.request.decode(bytes);
  } catch (error) {
    throw new ProtocolError('INTERNAL', `malformed protobuf: ${messageOf(error)}`);
  }
}
