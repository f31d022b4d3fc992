/** Reads and observes the leader of an election, which is the holder of the lock with the same name (see lock.ts). */
import type { KeyValueMessage } from '../../../proto/messages.js';
import { closedError } from '../connections.js';
import { asBuffer, toMapKey } from '../../runtime/bytes.js';
import { checkOptions, requestRules, type RequestOptions } from '../store/options.js';
import { toOperationOptions, type Scope } from '../store/scope.js';
import { cancelledError } from '../unary-call.js';
import { getLockCalls } from './lock-calls.js';
import { encodeQueuePrefix } from './lock.js';
import {
  connectionRules,
  type ConnectionListeners,
  type KeyWatchEvent,
  type Watch,
} from './watch.js';

export interface ObserveOptions extends RequestOptions, ConnectionListeners {}

const observeRules = { ...requestRules, ...connectionRules };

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
  checkOptions(options, observeRules, "leader('name', { timeoutMs: 1000 })");
  const prefix = encodeQueuePrefix(scope, name);
  const request = { namespace: scope.prefix, name };
  const reply = await getLockCalls(scope.client).getLeader(
    prefix,
    request,
    toOperationOptions(scope, options),
  );
  if (reply !== 'overloaded') {
    const { fence, value } = reply;
    return fence === 0 ? undefined : { value: scope.codec.decode(value, prefix.toString()), fence };
  }
  for await (const leader of observeLeader(scope, name, options)) return leader;
  throw options.signal?.aborted === true ? cancelledError('notApplied') : closedError('notApplied');
}

/** Mirrors the queue with a watch, and ends as the watch does. Leaders that change in quick succession may be skipped. */
export function observeLeader<V>(
  scope: Scope<V>,
  name: string,
  options: ObserveOptions,
): AsyncGenerator<Leader<V> | undefined, void> {
  let watch: Watch<KeyWatchEvent> | undefined;
  const leaders = followQueue(scope, () => {
    checkOptions(options, observeRules, "observeLeader('name', { signal })");
    const { onDisconnect, onReconnect } = options;
    const request = {
      prefix: encodeQueuePrefix(scope, name),
      current: true,
      onDisconnect,
      onReconnect,
    };
    watch = scope.client.watch(request, toOperationOptions(scope, options));
    return watch;
  });
  // A generator's own methods would wait for a pending `next`, and so for the next leader.
  const [finish, fail] = [leaders.return.bind(leaders), leaders.throw.bind(leaders)];
  leaders.return = (value) => {
    watch?.close();
    return finish(value);
  };
  leaders.throw = (error: unknown) => {
    watch?.close();
    return fail(error);
  };
  return leaders;
}

async function* followQueue<V>(
  scope: Scope<V>,
  startWatch: () => Watch<KeyWatchEvent>,
): AsyncGenerator<Leader<V> | undefined, void> {
  const queue = new Map<string, KeyValueMessage>();
  /** The fence of the leader that was yielded last, or 0 for no leader. */
  let yieldedFence: number | undefined;
  for await (const event of startWatch()) {
    if (event.kind === 'reset') queue.clear();
    else if (event.kind === 'put') queue.set(toMapKey(event.kv.key), event.kv);
    else if (event.kind === 'delete' || event.kind === 'expired')
      queue.delete(toMapKey(event.kv.key));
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
