/** Connects the backfill of the watch history to this node's replicas, and to the other nodes. */
import { groupId } from '../../raft/index.js';
import { EngineClosed } from '../../storage/index.js';
import { findShard } from '../meta/topology/topology.js';
import { asError, unavailableError } from '../runtime/errors.js';
import { HistoryBackfill } from '../watch/history-backfill.js';
import { rpc } from '../wire/rpc.js';
import type { NodeComponents } from './components.js';

/** This timeout leaves room for a page that waits for its turn, and is then read from a slow disk. */
const callTimeoutMs = 5000;

export function startHistoryBackfill(components: NodeComponents): HistoryBackfill {
  const { clock, log, onFatal, shards, view, retention, findClientAddress } = components;
  const { node: own, host, link } = components.infrastructure;
  const backfill = new HistoryBackfill({
    clock,
    log,
    onFailure: (error) => {
      if (!(error instanceof EngineClosed)) onFatal(asError(error));
    },
    listShards: () => shards.all().map(({ id }) => id),
    findHistory: (shard) => {
      const local = shards.get(groupId(shard));
      return local?.group.isQuarantined === false ? local.shard.history.stored : undefined;
    },
    listPeers: (shard) => {
      const group = shards.get(groupId(shard))?.group;
      const record = findShard(view.topology, shard);
      if (group === undefined || group.isRestoring || record === undefined) return undefined;
      // Never backfill from a read replica: it may be slow, and membership changes wait for backfill.
      const members = group.membership.membership.members.filter(({ isReader }) => !isReader);
      // Only the Raft membership has a replica that is leaving, and only the topology may have a new one.
      const replicas = [...members, ...record.replicas];
      return [...new Set(replicas.map(({ node }) => node))].filter((node) => node !== own);
    },
    call: (node, request) => {
      const address = findClientAddress(node);
      if (address === undefined) return Promise.reject(unavailableError('its address is unknown'));
      return link.call({ node, address }, rpc.readHistory, request, { withinMs: callTimeoutMs });
    },
    waitForBulkLimits: (bytes) =>
      host.bulkRate.wait(bytes).then(() => host.throttle.wait('bulk', bytes)),
  });
  if (retention.hasRules) backfill.start();
  return backfill;
}
