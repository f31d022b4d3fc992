/** Converts a grpc-js error to a `KvError`, as the client library does. */
import type { ServiceError } from '@grpc/grpc-js';
import type { KvError } from '../../src/runtime/errors.js';
import { statusToError } from '../../src/wire/status.js';

export function kvErrorOf({ code, details, metadata }: ServiceError): KvError {
  const [bytes] = metadata.get('grpc-status-details-bin');
  const status = { 'grpc-status': String(code), 'grpc-message': encodeURIComponent(details) };
  const detail =
    bytes instanceof Buffer ? { 'grpc-status-details-bin': bytes.toString('base64') } : {};
  return statusToError({ ...status, ...detail }, 'x');
}
