/** The header that all KV requests have. */
import type { RequestHeader } from '../../proto/messages.js';
import type { RequestContext } from '../router/dispatch.js';
import type { CallContext } from '../router/unary.js';

/** What a request says beside its operations. */
export function askedBy(
  header: RequestHeader | null | undefined,
  call: CallContext,
): RequestContext {
  return {
    call,
    redirect: header?.redirect === true,
    mapVersion: header?.mapVersion ?? 0,
    wantPositions: header?.returnToken === true,
  };
}
