/**
 * Joins a new node to a cluster, by trying the `--join` addresses in turn until one of them
 * answers.
 */
import type { JoinRequest } from '../../proto/messages.js';
import { KvError } from '../errors.js';
import { parseTopology, type Topology } from '../meta/topology/topology.js';
import type { Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';
import type { NodeLink } from '../router/node-link.js';
import { toKvError } from '../wire/status.js';

const retryDelayMs = 500;
const joinTimeoutMs = 60_000;

export interface JoinResult {
  readonly nodeId: number;
  readonly topology: Topology;
}

export interface JoinOptions {
  readonly addresses: readonly string[];
  /** The client for admin RPCs to other nodes. */
  readonly link: NodeLink;
  readonly clock: Clock;
  readonly log: Log;
}

/**
 * Sends the Join RPC until it is answered. Retries are idempotent, because the cluster identifies
 * the node by its directory id (D40). Rejects with KvError if the cluster rejects the node, or if
 * no node answers within a minute.
 */
export function joinCluster(request: JoinRequest, options: JoinOptions): Promise<JoinResult> {
  return retryAcrossAddresses(options, async (address) => {
    const { nodeId, topology } = await options.link.join(address, request);
    return { nodeId, topology: parseTopology(topology?.document ?? '') };
  });
}

/**
 * Fetches the topology from the first node that answers. Rejects after a minute without an answer.
 */
export function fetchTopology(options: JoinOptions): Promise<Topology> {
  return retryAcrossAddresses(options, async (address) =>
    parseTopology((await options.link.getTopology(address)).document),
  );
}

async function retryAcrossAddresses<T>(
  { addresses, clock, log }: JoinOptions,
  request: (address: string) => Promise<T>,
): Promise<T> {
  const deadline = clock.monotonicMs() + joinTimeoutMs;
  for (let attempt = 0; ; attempt++) {
    const address = addresses[attempt % addresses.length] ?? '';
    try {
      return await request(address);
    } catch (error) {
      const problem = toKvError(error);
      if (problem.code === 'KV_INVALID') throw problem;
      if (clock.monotonicMs() > deadline) {
        throw new KvError(
          `cannot join: none of ${addresses.join(', ')} could answer within ${joinTimeoutMs / 1000} s, the last ` +
            `said: ${problem.message}; check --join and whether the cluster has a majority`,
          { code: 'KV_UNAVAILABLE', outcome: 'notApplied', cause: error },
        );
      }
      log('warn', { address, error: problem.message }, 'joining: no answer yet');
      await new Promise<void>((resolve) => {
        clock.after(retryDelayMs, resolve);
      });
    }
  }
}
