import { Call } from '../../src/shard/base/call.js';

/** Returns a call that has already ended, so that the router retries none of its errors. */
export function createEndedCall(deadlineMs = Infinity): Call {
  const call = new Call(deadlineMs);
  call.end();
  return call;
}
