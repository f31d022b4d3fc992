/** Interprets the header that all KV requests share. */
import type { RequestHeader } from '../../../proto/messages.js';
import type { RequestContext } from '../../router/router.js';
import type { Call } from '../../shard/base/call.js';

/** Extracts the routing and session token options from a request's header. */
export function readRequestOptions(
  header: RequestHeader | null | undefined,
  call: Call,
): RequestContext {
  return {
    call,
    redirect: header?.redirect === true,
    mapVersion: header?.mapVersion ?? 0,
    wantPositions: header?.returnToken === true,
  };
}
