/** Reads the requests of a bidirectional grpc-js call. */
import type { Readable } from 'node:stream';
import { KvError } from '../../../runtime/errors.js';

const wakeUpEvents = ['readable', 'end', 'close'] as const;

/**
 * Yields the requests of a call, and never destroys it. Node's own stream iterator destroys the
 * call at the end of the requests, and also on the `error` event by which a handler sets its
 * status. Replies that are still buffered would be lost, and so would the status.
 */
export async function* readRequests<T>(call: Readable): AsyncGenerator<T, void> {
  while (!call.readableEnded) {
    if (call.destroyed)
      throw new KvError('the client cancelled the call', {
        code: 'KV_CANCELLED',
        outcome: 'unknown',
      });
    const request = call.read() as T | null;
    if (request === null) await waitForEvent(call);
    else yield request;
  }
}

function waitForEvent(call: Readable): Promise<void> {
  return new Promise((resolve) => {
    const wake = (): void => {
      for (const event of wakeUpEvents) call.off(event, wake);
      resolve();
    };
    for (const event of wakeUpEvents) call.on(event, wake);
  });
}
