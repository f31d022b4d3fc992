/** Gathers the hot keys and the big keys for the Hotspots page. */
import { buildOperatorReply, buildRoutingReply } from '../api/services/admin-service.js';
import { findBigKeys } from '../overview/big-keys.js';
import { gatherHotKeys, type HotKeyReport } from '../overview/hot-keys.js';
import { asBuffer, noBytes } from '../runtime/bytes.js';
import type { Clock } from '../runtime/clock.js';
import { rpc } from '../wire/rpc.js';
import type { ClusterSource } from './cluster-source.js';
import { mayReadKey, type Viewer } from './guards.js';
import type { BigKeys, HotKeys, KeyType } from './protocol.js';
import { SharedResult } from './shared-result.js';

/** Each of the two lists has at most this many keys. */
const keysShownMax = 20;
const hotKeysLifetimeMs = 2000;
/** A search for big keys ends after this time, so that the browser does not give up first. */
const searchMsMax = 15_000;
/** A search for big keys ends after this time without progress. */
const stallMsMax = 3000;

export class HotspotsPage {
  private readonly source: ClusterSource;
  private readonly clock: Clock;
  /** All viewers share this report, so it must be filtered for each of them. */
  private readonly hotKeys: SharedResult<HotKeyReport>;

  constructor(source: ClusterSource, clock: Clock) {
    this.source = source;
    this.clock = clock;
    const gather = (): Promise<HotKeyReport> =>
      gatherHotKeys(buildOperatorReply(source.topology()), ({ nodeId }) =>
        source.callNode(nodeId, rpc.hotKeys, {}),
      );
    this.hotKeys = new SharedResult(clock, () => hotKeysLifetimeMs, gather);
  }

  async listHotKeys(viewer: Viewer): Promise<HotKeys> {
    const { keys, warnings } = await this.hotKeys.get();
    return {
      keys: keys
        .filter(({ key }) => mayReadKey(viewer, key))
        .slice(0, keysShownMax)
        .map(({ key, shardId, ...figures }) => ({
          key: toBase64(key),
          shard: shardId,
          ...figures,
        })),
      warnings,
    };
  }

  /** Searches for big keys. `authorize` is called again at the end, because permissions may change meanwhile. */
  async findBigKeys(authorize: () => Viewer, signal: AbortSignal): Promise<BigKeys> {
    const { source, clock } = this;
    const prefixes = authorize().access?.grant.read ?? [noBytes];
    if (prefixes.length === 0) return { keys: [], warnings: [] };
    const endMs = clock.monotonicMs() + searchMsMax;
    const { keys, warning } = await findBigKeys({
      clock,
      fetchTopology: () => Promise.resolve(buildRoutingReply(source.topology())),
      fetchPage: ({ nodeId }, request) => source.callNode(nodeId, rpc.bigKeys, request),
      limit: keysShownMax,
      prefixes,
      stallMsMax,
      findStopReason: () =>
        signal.aborted || clock.monotonicMs() >= endMs
          ? `the dashboard stops after ${searchMsMax / 1000} seconds, so run \`quorate kv big\``
          : undefined,
    });
    const viewer = authorize();
    return {
      keys: keys
        .filter(({ key }) => mayReadKey(viewer, key))
        .map(({ key, type, elements, bytes, shardId }) => ({
          key: toBase64(key),
          type: type as KeyType,
          elements,
          bytes,
          shard: shardId,
        })),
      warnings: warning === '' ? [] : [warning],
    };
  }
}

const toBase64 = (key: Uint8Array): string => asBuffer(key).toString('base64');
