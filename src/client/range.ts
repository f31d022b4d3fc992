/**
 * Reads a range of keys in key order. A broken stream continues on another node, after the last key
 * that it has returned or reported as passed.
 */
import type { RangeReply, RangeRequest } from '../../proto/messages.js';
import {
  findIntervalSlot,
  isEmptyInterval,
  resumeInterval,
  toKeyInterval,
} from '../slots/key-interval.js';
import { rpc } from '../wire/rpc.js';
import { Attempts } from './attempts.js';
import type { Connections } from './connections.js';
import type { RequestContext } from './log-time.js';
import { checkBytes, checkInteger } from './requests.js';
import { sleepUnlessAborted } from './retried-calls.js';
import { nearbyTimeShare } from './routing/nearby-nodes.js';
import type { Routes } from './routing/routes.js';
import { callStream } from './stream-call.js';
import { asKvError } from './unary-call.js';

type Bound = 'prefix' | 'start' | 'end';

/** A range request whose prefix and bounds may also be strings, which are encoded as UTF-8. */
export type Range = Omit<RangeRequest, 'header' | 'acceptsContinuation' | Bound> & {
  [B in Bound]?: Uint8Array | string;
};

/** Selects the keys that have the `prefix`, from `start` (inclusive) to `end` (exclusive). */
export interface RangeBounds {
  readonly prefix?: Uint8Array | string | undefined;
  readonly start?: Uint8Array | string | undefined;
  readonly end?: Uint8Array | string | undefined;
}

export type EncodedBounds = Record<Bound, Uint8Array>;

export function encodeBounds(bounds: RangeBounds): EncodedBounds {
  const encode = (field: Bound): Uint8Array => {
    const { [field]: bound = '' } = bounds;
    if (typeof bound !== 'string') checkBytes(field, bound);
    return Buffer.from(bound);
  };
  return { prefix: encode('prefix'), start: encode('start'), end: encode('end') };
}

/** Yields the non-empty pages of a range. `createContext` supplies a new deadline for each page. */
export async function* rangePages(
  { connections, routes }: { readonly connections: Connections; readonly routes: Routes },
  request: Range,
  createContext: () => RequestContext,
): AsyncGenerator<RangeReply, void> {
  checkInteger('limit', request.limit);
  const {
    reverse = false,
    keysOnly = false,
    collections = false,
    shardSnapshots = false,
  } = request;
  const flags = { reverse, keysOnly, collections, shardSnapshots, acceptsContinuation: true };
  const { clock } = connections;
  let range = toKeyInterval(encodeBounds(request));
  let left = request.limit || Infinity;
  let [context, attempts] = [createContext(), new Attempts(true, clock)];
  const { signal } = context;
  const silenceMsMax = Math.max(1, context.deadline - clock.wallMs());
  while (left > 0 && !isEmptyInterval(range)) {
    // The leader of a tagged range needs the fewest messages for its read index.
    const slot = findIntervalSlot(range) === undefined ? undefined : routes.findSlot(range.start);
    const nearby = routes.pickNearbyEndpoint(slot);
    const timeShare = nearby === undefined ? 1 : nearbyTimeShare;
    const endpoint = nearby ?? routes.pickLeaderEndpoint(slot);
    const message = { ...range, ...flags, limit: left < Infinity ? left : 0 };
    const firstReplyMsMax = Math.max(1, (context.deadline - clock.wallMs()) * timeShare);
    const options = { endpoint, signal, silenceMsMax: silenceMsMax * timeShare, firstReplyMsMax };
    try {
      for await (const page of callStream(connections, rpc.range, message, options)) {
        routes.onSuccess(endpoint, page.header?.mapVersion);
        const { kvs = [], passedKey } = page;
        const lastKey = kvs.at(-1)?.key ?? passedKey;
        if (!lastKey?.length) continue;
        range = resumeInterval(range, lastKey, reverse);
        left -= kvs.length;
        if (kvs.length > 0) yield page;
        [context, attempts] = [createContext(), new Attempts(true, clock)];
      }
      return;
    } catch (reason) {
      const error = asKvError(reason);
      // The node has dropped a stream that the caller did not read for minutes.
      if (error.code === 'KV_SLOW_CLIENT') continue;
      const waitMs = attempts.recordFailure(endpoint, error, context.deadline);
      routes.onFailure(slot, endpoint, error);
      if (waitMs === undefined) throw attempts.toFinalError(error);
      await sleepUnlessAborted(clock, waitMs, [signal, connections.closed]);
    }
  }
}
