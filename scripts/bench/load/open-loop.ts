/**
 * Generates open-loop load: requests arrive at a fixed rate, whether or not earlier ones have been
 * answered. A closed loop slows down with its server, and so cannot overload it.
 */
import { setTimeout as sleep } from 'node:timers/promises';

export interface CallRecorder {
  recordSuccess(sentMs: number): void;
  recordFailure(sentMs: number): void;
}

export interface OpenLoopConnection {
  readonly pendingCount: number;
  /** Sends up to `count` requests, as far as flow control allows, and returns their number. */
  offer(count: number): number;
  close(): void;
}

/** The requests that one connection gets at a time. They share a system call. */
const burstLength = 8;

/** Offers requests to the connections in turn. Returns the number that they could not send. */
export async function offerLoad(
  connections: readonly OpenLoopConnection[],
  { perSecond, seconds }: { readonly perSecond: number; readonly seconds: number },
): Promise<number> {
  const startMs = performance.now();
  let unsent = 0;
  for (let burst = 0; burst * burstLength < perSecond * seconds; burst++) {
    const earlyMs = startMs + (1000 * burst * burstLength) / perSecond - performance.now();
    if (earlyMs > 0) await sleep(earlyMs);
    unsent += burstLength - (connections[burst % connections.length]?.offer(burstLength) ?? 0);
  }
  return unsent;
}

/** Keeps `depth` requests in flight on each connection, which finds the server's capacity. */
export async function saturate(
  connections: readonly OpenLoopConnection[],
  { depth, seconds }: { readonly depth: number; readonly seconds: number },
): Promise<void> {
  for (const endMs = performance.now() + seconds * 1000; performance.now() < endMs; await sleep(1))
    for (const connection of connections) connection.offer(depth - connection.pendingCount);
}
