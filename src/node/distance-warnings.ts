/** Warns of peers that are too far away for this node's election timeout. */
import type { PeerState } from '../transport/transport.js';

/**
 * The election timeout must cover this many round trips, because a leadership transfer or a follower
 * read can take that long, and is aborted at the election timeout.
 */
const roundTripsPerTimeoutMin = 2;
/** The recommended election timeout also leaves room for jitter and load. */
const advisedRoundTrips = 5;

/** Returns at most one warning, which names the farthest peer. */
export function listDistanceWarnings(
  peers: readonly Pick<PeerState, 'node' | 'connected' | 'baseRoundTripMs'>[],
  { tickMs, electionTicks }: { readonly tickMs: number; readonly electionTicks: number },
): readonly string[] {
  const timeoutMs = tickMs * electionTicks;
  return peers
    .flatMap(({ node, connected, baseRoundTripMs: ms = 0 }) =>
      connected && ms * roundTripsPerTimeoutMin > timeoutMs ? { node, ms: Math.round(ms) } : [],
    )
    .sort((a, b) => b.ms - a.ms)
    .slice(0, 1)
    .map(
      ({ node, ms }) =>
        `a round trip to node ${node} takes ${ms} ms, which is too long for the election timeout of ${timeoutMs} ms: ` +
        `start all nodes with --election-ticks ${Math.ceil((advisedRoundTrips * ms) / tickMs)}`,
    );
}
