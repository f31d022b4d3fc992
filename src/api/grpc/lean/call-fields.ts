/**
 * Extracts the headers that matter to a gRPC call in a single pass. If a header is repeated, the
 * first value wins.
 */
import { clusterHeader } from '../../../wire/identity-check.js';
import { forwardedHeader } from '../../../router/calls/unary.js';
import type { RequestHead } from '../../http2/request-head.js';
import type { IncomingCall } from '../auth-interceptor.js';
import { parsePreviousAttempts, previousAttemptsHeader } from '../retried-call.js';
import type { UnaryCallHeaders } from '../unary-call.js';

export interface GrpcCallHeaders
  extends
    IncomingCall,
    Pick<UnaryCallHeaders, 'timeout' | 'encoding' | 'forwarded' | 'previousAttempts'> {
  readonly contentType: string | undefined;
}

export function extractGrpcCallHeaders({ path, fields }: RequestHead): GrpcCallHeaders {
  let contentType, timeout, encoding, cluster, authorization, attempts;
  let forwarded = false;
  for (const { name, value, isRegular } of fields) {
    if (!isRegular) continue;
    if (name === 'content-type') contentType ??= value;
    else if (name === 'grpc-timeout') timeout ??= value;
    else if (name === 'grpc-encoding') encoding ??= value;
    else if (name === clusterHeader) cluster ??= value;
    else if (name === 'authorization') authorization ??= value;
    else if (name === forwardedHeader) forwarded = true;
    else if (name === previousAttemptsHeader) attempts ??= value;
  }
  const previousAttempts = parsePreviousAttempts(attempts);
  return {
    path,
    contentType,
    timeout,
    encoding,
    cluster,
    authorization,
    forwarded,
    previousAttempts,
  };
}
