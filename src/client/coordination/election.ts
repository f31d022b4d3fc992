/** Reads and observes the leader of an election, which is the holder of the lock with the same name (see lock.ts). */
import type { KeyValueMessage } from '../../../proto/messages.js';
import { closedError } from '../connections.js';
import { asBuffer } from '../store/codecs.js';
import { checkOptions, requestRules, type RequestOptions } from '../store/options.js';
import { toOperationOptions, type Scope } from '../store/scope.js';
import { cancelledError } from '../unary-call.js';
import { encodeQueuePrefix } from './lock.js';

export interface Leader<V> {
  /** The value that the leader passed to `elect`. */
  readonly value: V;
  /** The leader's fencing token. */
  readonly fence: number;
}

export async function readLeader<V>(
  scope: Scope<V>,
  name: string,
  options: RequestOptions,
): Promise<Leader<V> | undefined> {
  for await (const leader of observeLeader(scope, name, options)) return leader;
  throw options.signal?.aborted === true ? cancelledError('notApplied') : closedError('notApplied');
}

/** Mirrors the queue with a watch, and ends as the watch does. Leaders that change in quick succession may be skipped. */
export async function* observeLeader<V>(
  scope: Scope<V>,
  name: string,
  options: RequestOptions,
): AsyncGenerator<Leader<V> | undefined, void> {
  checkOptions(options, requestRules, "observeLeader('name', { signal })");
  const request = { prefix: encodeQueuePrefix(scope, name), current: true };
  const queue = new Map<string, KeyValueMessage>();
  /** The fence of the leader that was yielded last, or 0 for no leader. */
  let yieldedFence: number | undefined;
  for await (const event of scope.client.watch(request, toOperationOptions(scope, options))) {
    if (event.kind === 'reset') queue.clear();
    else if (event.kind === 'put') queue.set(asBuffer(event.kv.key).toString('latin1'), event.kv);
    else if (event.kind === 'delete' || event.kind === 'expired')
      queue.delete(asBuffer(event.kv.key).toString('latin1'));
    // Without a token, the queue is in the middle of a listing or of a log entry.
    if (event.resumeToken === undefined) continue;
    let first: KeyValueMessage | undefined;
    for (const kv of queue.values()) if (kv.revision < (first?.revision ?? Infinity)) first = kv;
    const fence = first?.revision ?? 0;
    if (fence === yieldedFence) continue;
    yieldedFence = fence;
    yield (
      first && { value: scope.codec.decode(first.value, asBuffer(first.key).toString()), fence }
    );
  }
}
