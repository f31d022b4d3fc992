/**
 * Estimates how far away the other nodes are, so that windows and time limits can allow for it.
 *
 * As in TCP Vegas, the *base round trip* to a peer is the shortest of its recent ones. Queues and busy
 * event loops only lengthen a round trip, so the minimum measures the link and not the load. For
 * example, pings of 152, 150 and 900 ms give 150 ms.
 */

/** The number of recent pings over which the minimum is taken. They span one minute. */
const samplesMax = 120;
/** Fewer pings than this give no estimate, because a starting node may answer all of them late. */
const samplesMin = 10;
/**
 * The estimate rises only if half of the pings lie within this factor of the shortest. A long link
 * delays all pings alike, whereas an overloaded node scatters them.
 */
const steadyFactorMax = 1.25;
/** A round trip below this threshold counts as a local network, and gives a distance of 0. */
const distanceMsMin = 20;
/** The upper bound on the distance, and so on how far windows and timeouts are extended for it. */
const distanceMsMax = 400;

export class BaseRoundTrip {
  /** The base round trip, or 0 while it is unknown. */
  ms = 0;
  private readonly samples: number[] = [];

  add(roundTripMs: number): void {
    const { samples } = this;
    if (samples.push(roundTripMs) > samplesMax) samples.shift();
    if (samples.length < samplesMin) return;
    const shortestMs = Math.min(...samples);
    const steady = samples.filter((ms) => ms <= steadyFactorMax * shortestMs);
    if (shortestMs < this.ms || 2 * steady.length >= samples.length) this.ms = shortestMs;
  }
}

/** Returns a node's *distance*: the longest base round trip to its peers, or 0 on a local network. */
export function computeDistanceMs(baseRoundTripsMs: readonly number[]): number {
  const longestMs = Math.max(0, ...baseRoundTripsMs);
  return longestMs < distanceMsMin ? 0 : Math.min(Math.ceil(longestMs), distanceMsMax);
}
