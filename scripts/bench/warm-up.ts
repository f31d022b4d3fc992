/**
 * Duration of the warm-up before a measurement. With all cores busy, V8 keeps optimizing for about
 * ten seconds. For example, with 64 connections and one request in flight on each, the first 30,000
 * puts run at 6,000 per second, and the rate reaches 10,000 per second after 60,000 puts.
 */
export const warmUpSeconds = 10;

/**
 * Minimum CPU time that the nodes must also use during warm-up, because a busy machine gives them
 * less CPU per second.
 */
export const warmUpCpuSeconds = 8;
